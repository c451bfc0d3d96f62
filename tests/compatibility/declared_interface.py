"""Reads from a checkout of CareTrace what its interface declares: commands, exit codes, routes, settings, functions.

    PYTHON tests/compatibility/declared_interface.py CHECKOUT       prints it as JSON

PYTHON is that of the checkout's own environment, so this file uses only what the program of 77cfba0 has too. With a
list of refusal codes on standard input it looks only for these, which is much faster than searching for all.
"""

import ast
import inspect
import json
import re
import sys
from collections.abc import Iterable, Iterator
from importlib import import_module
from importlib.util import find_spec, module_from_spec, spec_from_file_location
from operator import attrgetter
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import click

Json = dict[str, Any]

# The scripts that the guides tell users to run, and what auditors may call in them from their own programs.
SCRIPTS = {
    "scripts/demo": (),
    "scripts/setup": (),
    "scripts/verify_export.py": (),
    "scripts/verify_receipt.py": ("Network", "Network.verify"),
}
PACKAGES = ("caretrace", "cli", "consensus", "node", "storage", "testnet")
CODE = re.compile(r"[a-z][a-z0-9_]*\.[a-z][a-z0-9_]*|usage|interrupted")
REFUSING = re.compile(r"(Error|Refusal|not_found|__init__)$")
# Codes that ``refusal_codes`` does not find by how they stand in the source.
OTHER_CODES = {"disk.failed", "http.method_not_allowed", "internal.error", "node.not_found", "testnet.failed"}
NAME = re.compile(r'"([\w.]+)"')
VARIABLE = re.compile(r"(CARETRACE|AWS)_[A-Z_]*[A-Z]|NO_COLOR")
# A home with as little as possible, to see which variables change its settings.
SMALLEST_CONFIG = b'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n'


def declared_interface(checkout: Path, codes: Iterable[str]) -> Json:
    """Return all that is declared; the packages of ``checkout`` must be those that Python imports."""
    named = set(NAME.findall("\n".join(path.read_text(encoding="utf-8") for path in sources(checkout))))
    return {
        "commands": dict(commands()),
        "exit codes": exit_codes(named & {*codes}),
        "routes": dict(routes()),
        "settings": dict(settings()),
        "variables": sorted(filter(VARIABLE.fullmatch, named)),
        "scripts": {name: dict(functions(checkout / name, names)) for name, names in SCRIPTS.items()},
    }


def commands() -> Iterator[tuple[str, Json]]:
    """Yield each command with its arguments by position, and its options by each spelling."""
    from cli.main import caretrace

    def walk(command: click.Command, context: click.Context) -> Iterator[tuple[str, Json]]:
        # Every command has --help, as the root has.
        parameters = command.params if context.parent else command.get_params(context)
        arguments = [each for each in parameters if isinstance(each, click.Argument)]
        options = {name: each for each in parameters for name in (*each.opts, *each.secondary_opts) if name[0] == "-"}
        yield (
            context.command_path,
            {
                "arguments": {str(place): parameter(each) for place, each in enumerate(arguments, start=1)},
                "options": {name: parameter(options[name]) for name in sorted(options)},
            },
        )
        if isinstance(command, click.Group):
            for name in command.list_commands(context):
                child = command.get_command(context, name)
                assert child is not None, f"{context.command_path} lists {name} and does not know it"
                yield from walk(child, click.Context(child, context, name))

    yield from walk(caretrace, caretrace.make_context("caretrace", [], resilient_parsing=True))


def parameter(declared: click.Parameter) -> Json:
    """Return what an argument or option takes."""
    kind = declared.type
    is_flag = isinstance(declared, click.Option) and (declared.is_flag or declared.count)
    takes = "nothing" if is_flag else "text"
    if isinstance(kind, click.types.IntParamType):
        takes = "integer"
    elif isinstance(kind, click.types.FloatParamType):
        takes = "number"
    default = None if is_flag else declared.to_info_dict()["default"]
    if isinstance(default, Path):
        # A file of the program's own lies elsewhere in each checkout.
        default = None if default.is_absolute() else str(default)
    return given(
        takes=takes,
        required=declared.required,
        repeatable=declared.nargs == -1 or bool(getattr(declared, "multiple", False)),
        choices=[str(choice) for choice in kind.choices] if isinstance(kind, click.Choice) else None,
        min=getattr(kind, "min", None),
        max=getattr(kind, "max", None),
        default=sorted(default) if isinstance(default, frozenset) else default,
        variable=declared.envvar,
    )


def given(**facts: Any) -> Json:
    """Leave out what says nothing."""
    return {name: value for name, value in facts.items() if value is not None and value is not False}


def exit_codes(refusals: set[str]) -> Json:
    """Return the exit codes by name, and the one that each refusal code leads to."""
    from caretrace.client.errors import Exit, exit_for

    return {
        "names": {each.name: each.value for each in Exit},
        "refusals": {code: int(exit_for(code)) for code in sorted(refusals)},
    }


def refusal_codes(checkout: Path) -> set[str]:
    """Find the codes in the source: in calls that refuse, beside their words in a table, and in that of exit codes."""
    found = set(OTHER_CODES)
    for path in sources(checkout):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            texts: list[str] = []
            if isinstance(node, ast.Call) and REFUSING.search(name_of(node.func)):
                # An HTTP status may stand before the code, and a field's name after it.
                texts = [text for argument in node.args[:2] for text in texts_in(argument)][:1]
                texts += [text for each in node.keywords if each.arg == "code" for text in texts_in(each.value)]
            elif isinstance(node, ast.Tuple) and any(" " in text for each in node.elts for text in texts_in(each)):
                texts = [text for each in node.elts[:2] for text in texts_in(each)]
            elif isinstance(node, ast.Assign | ast.AnnAssign) and name_of(assigned(node)).endswith("code"):
                texts = texts_in(node.value)
            elif isinstance(node, ast.Set | ast.Dict) and path == checkout / "cli" / "errors.py":
                texts = texts_in(node)
            elif isinstance(node, ast.Dict) and path == checkout / "caretrace" / "protocol" / "refusals.py":
                texts = [text for key in node.keys for text in texts_in(key)]
            found |= {text for text in texts if CODE.fullmatch(text)}
    return found


def assigned(node: ast.Assign | ast.AnnAssign) -> ast.expr:
    return node.targets[0] if isinstance(node, ast.Assign) else node.target


def name_of(node: ast.expr) -> str:
    return node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""


def texts_in(node: ast.AST | None) -> list[str]:
    """Return the texts of an expression, such as both of a choice, in order."""
    inside = ast.walk(node) if node else ()
    return [each.value for each in inside if isinstance(each, ast.Constant) and isinstance(each.value, str)]


def sources(checkout: Path) -> list[Path]:
    return [path for package in PACKAGES for path in sorted((checkout / package).rglob("*.py"))]


def routes() -> Iterator[tuple[str, Json]]:
    """Yield each route with who may call it, its status of success, its parameters and the types of its body."""
    has_servers = find_spec("node.servers") is not None  # Up to 0.7.0, node has no such package.
    app = import_module("node.servers.api.app" if has_servers else "node.api.app")

    # Routes are only listed, never called: no part of a node is needed.
    paths = app.create_app(MagicMock()).openapi()["paths"]
    if hasattr(app, "declared_routes"):
        of_people = {each.name.replace(":path}", "}") for each in app.declared_routes() if each.people or each.anybody}
    else:  # A release that has tables.
        rights = import_module("node.api.rights")
        of_people = {*rights.RIGHTS, *(f"{method} {path}" for method in ("GET", "POST") for path in app.FREE)}
    own = set[str]()
    if has_servers or find_spec("node.logins"):
        token_socket = import_module("node.servers.token_socket.routes" if has_servers else "node.logins.routes")
        # The token socket has these beside those of people.
        added = token_socket.create_own_app(MagicMock()).openapi()["paths"]
        own = set(added)
        paths = paths | added
    for path, methods in sorted(paths.items()):
        for method, described in sorted(methods.items()):
            name = f"{method.upper()} {path}"
            parameters = {f"{each['in']} {each['name']}": each for each in described.get("parameters", ())}
            yield (
                name,
                {
                    "callers": ["gateway"]
                    if path in own
                    else ["operator", "people"]
                    if name in of_people
                    else ["operator"],
                    # Older releases list FastAPI's own 422; the program answers 400 instead.
                    "success": sorted(status for status in described["responses"] if status < "400"),
                    "body": sorted(described.get("requestBody", {}).get("content", {})),
                    "parameters": {
                        name: schema(each["schema"], is_required=each.get("required", False))
                        for name, each in sorted(parameters.items())
                    },
                },
            )


def schema(described: Json, *, is_required: bool) -> Json:
    """Return what a JSON Schema lets in, in the same words as for options."""
    forms = [form for form in described.get("anyOf", [described]) if form.get("type") != "null"]
    largest = [forms[0][name] for name in ("maximum", "maxLength", "maxItems", "maxProperties") if name in forms[0]]
    return given(
        takes=" or ".join({"string": "text"}.get(kind, kind) for kind in (form.get("type", "text") for form in forms)),
        required=is_required,
        choices=forms[0].get("enum"),
        min=forms[0].get("minimum"),
        max=largest[0] if largest else None,
        default=described.get("default"),
    )


def config_module() -> Any:
    """Return the module that declares the settings. Up to 0.9.0, it is ``node.config``."""
    return import_module("node.config" if find_spec("node.config") else "node.settings.config")


def settings() -> Iterator[tuple[str, Json]]:
    """Yield each setting of config.toml with the environment variable that overrides it; tables as table.setting."""
    import msgspec

    structs = msgspec.json.schema(config_module().Config)["$defs"]

    def fields(struct: str, prefix: str) -> Iterator[tuple[str, Json]]:
        for name, described in structs[struct]["properties"].items():
            forms = described.get("anyOf", [described])
            tables = [form["$ref"].rpartition("/")[2] for form in forms if "$ref" in form]
            plain = [{"type": "table"} if "$ref" in form else form for form in forms]
            setting = schema({**described, "anyOf": plain}, is_required=name in structs[struct].get("required", ()))
            variable = f"CARETRACE_{name.upper()}"
            yield prefix + name, setting | ({} if prefix or not overrides(variable) else {"variable": variable})
            for table in tables:
                yield from fields(table, f"{prefix}{name}.")

    yield from fields("Config", "")


def overrides(variable: str) -> bool:
    """Tell whether a variable reaches the settings: it changes them, or is refused."""
    config = config_module()
    try:
        return config.parse_config(SMALLEST_CONFIG, {variable: "x"}) != config.parse_config(SMALLEST_CONFIG, {})
    except config.ConfigError:
        return True


def functions(script: Path, names: tuple[str, ...]) -> Iterator[tuple[str, Json]]:
    """Yield functions of a script, each with its parameters; without any the script only has to be there."""
    assert script.exists(), f"{script} is gone"
    if names:
        spec = spec_from_file_location(script.stem, script)
        assert spec is not None
        assert spec.loader is not None
        module = module_from_spec(spec)
        spec.loader.exec_module(module)
        for name in names:
            parameters = inspect.signature(attrgetter(name)(module)).parameters.values()
            yield name, {each.name: given(takes="any", required=each.default is each.empty) for each in parameters}


def main() -> None:
    checkout = Path(sys.argv[1]).resolve()
    sys.path.insert(0, str(checkout))
    told = "" if sys.stdin.isatty() else sys.stdin.read()
    json.dump(declared_interface(checkout, json.loads(told) if told else refusal_codes(checkout)), sys.stdout)


if __name__ == "__main__":
    main()
