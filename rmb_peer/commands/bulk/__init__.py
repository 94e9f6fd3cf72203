"""Operations on many messages at once, for `rmb-peer dead` and `rmb-peer cancel`."""
