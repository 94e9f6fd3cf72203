"""The registry backend for tfchain, ThreeFold's Substrate blockchain (spec tfchain).

Blocking calls run on a dedicated thread (`connection`); pure functions decode storage values (`storage`, `scale`,
`records`); `registry` combines both behind the interface of `registry/base.py`. Only `node` and the objects that it
returns import `substrate-interface`, and only on connecting.
"""
