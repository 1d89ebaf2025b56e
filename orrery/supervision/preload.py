"""Loads the code of a cluster's nodes before they are forked, so that their processes share its memory pages.

A module that a node imports after the fork, or a library that it initializes, costs memory once per process.
"""

import gc
import hmac
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path

from cluster.deployment.catalog import config_class, service_class
from cluster.deployment.topology import Node
from runtime import config

_COMMON_MODULES = (
    "orrery.node.serve",
    "orrery.snapshots.live",
    "orrery.snapshots.pages",
    "encodings.idna",
    "encodings.utf_8_sig",
)
"""The modules that every node needs. Python loads the codecs on first use, for host names and configuration files."""


def preload_services(nodes: Sequence[Node]) -> None:
    """Imports the code of the nodes and initializes the libraries that all of them use."""
    if not nodes:
        return
    # Imports create many objects and almost no garbage, so collections during them are wasted.
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        for module in _COMMON_MODULES:
            import_module(module)
        for spec in {node.service.name: node.service for node in nodes}.values():
            service_class(spec)
            config.prepare(config_class(spec))
        _initialize_openssl()
        _fill_caches_of_abstract_classes()
        logging.getLogger().setLevel(logging.INFO)  # The nodes' default. It has no effect without a handler.
    finally:
        gc.freeze()
        gc.unfreeze()  # This moves them to the oldest generation without examining them.
        if was_enabled:
            gc.enable()


def preload_config(node: Node, file: Path, environment: Mapping[str, str]) -> None:
    """Parses a node's configuration, so that its process does not run the parser."""
    from orrery.node.serve import read_config  # Imported lazily: most commands start no nodes.

    with suppress(OSError, ValueError):  # The node reports the error in its log.
        read_config(node.service.name, str(file), environment)


def _initialize_openssl() -> None:
    """Uses the algorithms of gossip and of tokens once, because OpenSSL builds its tables on first use.

    This starts no thread and generates no random numbers, so the children inherit no state that must be unique.
    """
    # Imported lazily: most commands start no nodes.
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    AESGCM(bytes(32))
    hmac.digest(b"", b"", "sha256")


def _fill_caches_of_abstract_classes() -> None:
    """The first `isinstance` of a type with an abstract class writes to the caches of all subclasses of that class."""
    for kind in (tuple, list, dict, str):
        issubclass(kind, Mapping)
        issubclass(kind, Sequence)
