"""What keeps a new release from becoming active, so that the members can still go back."""
