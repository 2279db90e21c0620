"""One module for each command. `app.py` imports it when the command is called."""
