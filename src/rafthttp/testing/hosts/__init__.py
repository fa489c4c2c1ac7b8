"""One host of a `TestCluster`: its web server, the workers and the member process."""
