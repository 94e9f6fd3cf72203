"""The copy that a relay keeps of another relay's registry: storage, follower and read rules."""
