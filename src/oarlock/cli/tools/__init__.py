"""The commands that serve every product: diagnosis, simulation, the lab, and shell completion."""
