"""The service framework, in which every process of every service runs."""

from cluster.service.config import ServiceConfig
from cluster.service.framework import Service
from cluster.service.process import Process
from cluster.service.runner import run, serve

__all__ = ["Process", "Service", "ServiceConfig", "run", "serve"]
