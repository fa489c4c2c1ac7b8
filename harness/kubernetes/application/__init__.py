"""The files of the image `shop`. Only pods import them, as top-level modules."""
