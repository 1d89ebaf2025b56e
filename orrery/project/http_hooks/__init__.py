"""The files that `--http` loads into the interpreters of an application. They import nothing of Orrery."""
