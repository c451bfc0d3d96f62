"""A test network on one machine, and the demo, the tour and the benchmarks that run on it.

``commands``, ``member_commands`` and ``fault_commands`` are ``caretrace testnet``, and ``overview`` is its status.
``lifecycle`` creates a network, ``cluster`` manages its processes, and ``port_holders`` names those in its way.
``relay``, ``tampering`` and ``byzantine`` inject faults.
``people`` and ``openid_provider`` provide test users and their logins, and ``samples`` the data of the recipes.
``bench`` and ``gateway_bench`` are the benchmarks, with ``aging``, ``machine``, ``population`` and ``plain_server``.
``demo`` and ``tour`` show the five uses, with the shared ``actors``, ``medicine`` and ``studies``.
``pilot`` is the reference pilot, ``histories`` invents its patients, and ``pilot_bench`` puts load on it.
They share ``demo_runner``, which runs commands as steps, ``demo_transfer``, ``votes``, ``offline_blocks``,
``fhir_client``, and ``chart_page``, which sends the staff page's requests without a browser.
"""
