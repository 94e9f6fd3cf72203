"""The keys with which bridges sign what they publish, and the twins that they belong to."""
