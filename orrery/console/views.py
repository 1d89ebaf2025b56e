"""Compatibility aliases for `plugin.views`, which earlier releases documented under this name."""

from plugin.views import PAGE, ApiTable, ApiView, Row, RowDetails, RowPage, View, ViewQuery

__all__ = ["PAGE", "ApiTable", "ApiView", "Row", "RowDetails", "RowPage", "View", "ViewQuery"]
