"""What a script has set in modules and libraries, on its way to the tasks."""
