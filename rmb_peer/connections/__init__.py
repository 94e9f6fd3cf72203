"""Two-way byte streams between programs at two sites; see DESIGN.md."""
