"""One module for each public function. They join the steps, and decide nothing themselves."""
