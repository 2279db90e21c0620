"""All that needs a mesh, but does not find workflows by name."""
