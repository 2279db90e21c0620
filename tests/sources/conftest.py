"""Fixtures that these tests share with those of the models."""

from tests.models.conftest import write_script

__all__ = ["write_script"]
