"""Earlier releases of raft-http, built from the git history, and clusters that mix them."""
