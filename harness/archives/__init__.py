"""Archives of what each release has stored: how they are recorded, and how tests open them."""
