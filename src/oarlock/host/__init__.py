"""Access to the operating system: text files, standard streams, systemd, forks and event loops."""
