"""One module for each public function. Each reads the facts, lets `plan` decide, and carries the decision out."""
