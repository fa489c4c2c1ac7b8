"""What `Node.read` and `Node.state` return: an object from which every value comes as a copy."""
