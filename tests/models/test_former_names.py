"""What programs and pickles know under the names of version 0.1.0 still works."""

import pickle

import pytest

from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.packing.placeholders import FuturePlaceholder
from meshflow.pickling import buffers, random_streams, reducers
from meshflow.sources.state import call_settings
from meshflow.tasks import PythonTask


class OverridesFormerName(PythonTask):
    def made_of(self):
        return {name: value for name, value in super().made_of().items() if name != "comment"}


class OverridesCurrentName(PythonTask):
    def fingerprint_parts(self):
        return {name: value for name, value in super().fingerprint_parts().items() if name != "comment"}


@pytest.mark.parametrize("kind", [OverridesFormerName, OverridesCurrentName])
def test_a_subclass_can_exclude_an_attribute_from_its_fingerprint(kind):
    def fingerprint(**attributes):
        task = kind("fit")
        vars(task).update(attributes)
        return Fingerprints().of(task)[0]

    assert fingerprint(gain=1, comment="a") == fingerprint(gain=1, comment="b") != fingerprint(gain=2, comment="a")


@pytest.mark.parametrize(
    ("definition", "module", "name"),
    [
        (FuturePlaceholder, "awaited", "Blank"),
        (buffers.OutOfBandPickle, "parcels", "Apart"),
        (random_streams._restore_stream, "streams", "_made"),
        (reducers.get_long_lived, "by_value", "lasting"),
        (reducers._rebuild_cached, "by_value", "_remembering"),
        (reducers._default_implementation, "by_value", "_nothing"),
        (reducers._register_implementations, "by_value", "_register"),
        (call_settings._SeededCall, "caller", "_Numbered"),
        (call_settings._begin_streams, "caller", "_begin"),
    ],
)
def test_a_renamed_definition_keeps_its_name_in_pickles(definition, module, name):
    stored = f"cmeshflow.models.{module}\n{name}\np0\n.".encode()
    assert pickle.dumps(definition, 0) == stored
    assert pickle.loads(stored) is definition
