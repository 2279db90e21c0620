"""Fixtures that these tests share with those of the client."""

from tests.client.conftest import client, mesh

__all__ = ["client", "mesh"]
