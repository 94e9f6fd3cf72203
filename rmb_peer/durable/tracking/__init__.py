"""The state of the one-way messages that this site has sent, for each site. It only reads.

A message's state is its place: a queue, the awaited reports or the dead letters. Once it has left these, its key's
outcome or the journal has its ending. Places are read in that order, so a message that moves on is not missed.
"""
