"""Loads the code of a cluster's nodes before they are forked, so that their processes share its memory pages.

A module that a node imports after the fork, or a library that it initializes, costs memory once per process.
"""

import gc
from collections.abc import Sequence
from importlib import import_module

from cluster.deployment.catalog import service_class
from cluster.deployment.topology import Node

_COMMON_MODULES = ("orrery.serve", "encodings.idna", "encodings.utf_8_sig")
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
        for node in nodes:
            service_class(node.service)
        _initialize_openssl()
    finally:
        gc.freeze()
        gc.unfreeze()  # This moves them to the oldest generation without examining them.
        if was_enabled:
            gc.enable()


def _initialize_openssl() -> None:
    """Creates and discards the cipher that gossip uses. OpenSSL builds its algorithm tables for the first cipher.

    This starts no thread and generates no random numbers, so the children inherit no state that must be unique.
    """
    # Imported lazily: most commands start no nodes.
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    AESGCM(bytes(32))
