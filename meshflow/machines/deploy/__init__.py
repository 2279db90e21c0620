"""`meshflow deploy`: the texts of files with which other systems start nodes. None of them contains a secret."""
