"""The service framework, in which every process of every service runs."""

from cluster.service.config import ServiceConfig
from cluster.service.framework import Service, run, serve
from cluster.service.process import Process

__all__ = ["Process", "Service", "ServiceConfig", "run", "serve"]
