"""Builds caretrace-client from the folder ``caretrace``, without the compiled part, which only speeds up nodes."""

import re
import tomllib
from pathlib import Path

from setuptools import find_packages, setup

NEEDED = ("base58", "cryptography", "http-message-signatures", "msgpack", "msgspec", "pynacl")
PROJECT = tomllib.loads(Path("../../pyproject.toml").read_text("utf-8"))["project"]

setup(
    version=PROJECT["version"],
    python_requires=PROJECT["requires-python"],
    install_requires=[each for each in PROJECT["dependencies"] if re.split(r"[^\w-]", each)[0] in NEEDED],
    packages=find_packages("../..", include=["caretrace", "caretrace.*"]),
    package_dir={"caretrace": "../../caretrace"},
    package_data={"": ["py.typed", "*.json"]},
)
