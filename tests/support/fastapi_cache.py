"""Lets FastAPI read each parameter of a route once in a process: tests build the API of hundreds of nodes.

What it finds depends on the signature alone. It takes three quarters of the time in which an API is built.
"""

from typing import Any

from fastapi.dependencies import utils

_analyze = utils.analyze_param
_known: dict[tuple[str, int, int, bool], tuple[utils.ParamDetails, object, object]] = {}


def analyze_once(*, param_name: str, annotation: Any, value: Any, path_param_names: set[str]) -> utils.ParamDetails:
    """Return what FastAPI finds out about a parameter."""
    key = (param_name, id(annotation), id(value), param_name in path_param_names)
    if key not in _known:
        details = _analyze(param_name=param_name, annotation=annotation, value=value, path_param_names=path_param_names)
        if details.depends is not None:
            return details  # It may belong to one node.
        # Annotation and value stay, so that nothing else gets their ids.
        _known[key] = (details, annotation, value)
    return _known[key][0]


def remember_parameters() -> None:
    """Put this in FastAPI's place."""
    utils.analyze_param = analyze_once
