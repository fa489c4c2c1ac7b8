"""What a member of the cluster does, in whichever process it runs."""
