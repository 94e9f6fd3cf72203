"""A folder that sends itself, as programs on the SDK: `rmb-peer watch` and `rmb-peer serve --store`.

    DIR/NAME --> DIR/.rmb/sending/ID/NAME --- send ---> DIR/.rmb/storing/ --> DIR/SITE/NAME

`settling.py` finds the finished files, `spool.py` moves them aside, and `watcher.py` sends them. `storing.py` is the
service at the other site. `names.py` has the rules for names, `archive.py` stores a file without overwriting one, and
`reporter.py` tells `rmb-peer status`.
"""
