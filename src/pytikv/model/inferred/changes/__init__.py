"""Changes of a declaration: `plan` finds the steps, and `apply` carries them out."""
