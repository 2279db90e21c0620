"""Where users of MongoDB are looked up, if nobody says."""

from meshflow.config.config import store_url
from meshflow.config.settings import StoreSettings


def test_lightflow_style_credentials_default_to_auth_source_admin() -> None:
    """As with Lightflow. MongoDB itself would look in the database of the workflows."""
    url = store_url(StoreSettings(host="lab", database="lightflow", username="me", password="secret"))
    assert url == "mongodb://me:secret@lab:27017/lightflow?authSource=admin"
    assert "authSource" not in store_url(StoreSettings(host="lab"))
