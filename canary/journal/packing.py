"""Compresses the JSON text of database rows, which have most of their text in common.

Each row is compressed alone, with a preset dictionary. A row that needed another one would be lost with it.
"""

import zlib

_SKELETON = (
    b'{"heartbeat":{"id":"","sender":"","shard":"","seq":,"due_at":17,"due_wall":17,"shape":{"channel":"messaging:",'
    b'"size":"large","text":"unicode"}},"sent_at":17,"answered_at":17,"answer":"accepted","node":"","build":"",'
    b'"looks":[{"heartbeat":"","oracle":"stored","found":false,"began_at":17,"at":17,"node":"","asker":""},'
    b'{"heartbeat":"","oracle":"replayed","found":true,"began_at":17,"at":17,"node":"","asker":""}],"settled":['
    b'{"heartbeat":"","route":{"sender":"","receiver":""},"verdict":"undelivered",'
    b'"reason":"no receipt; stored and replayed","at":17,"received_at":null,"latency_s":null,"stamp":null,'
    b'"stored":true,"replayed":true,"flags":["duplicated"],"labels":{"shard":"","sender":{"region":"","node":"",'
    b'"build":"","canary":""},"receiver":{"region":"","node":"","build":"","canary":""},"shape":{"channel":"messaging:",'
    b'"size":"small","text":"ascii"},"session":"new"},"upgrades":null},{"heartbeat":"","route":{"sender":"",'
    b'"receiver":""},"verdict":"delivered","reason":"arrived in '
    b'time","at":17,"received_at":17,"latency_s":0.0,'
    b'"stamp":"kernel","stored":null,"replayed":null,"flags":[],"labels":{"shard":"","sender":{"region":"","node":"",'
    b'"build":"","canary":""},"receiver":{"region":"","node":"","build":"","canary":""},"shape":{"channel":"",'
    b'"size":"small","text":"ascii"},"session":"old"},"upgrades":null}],"at":17,"leaks":[]}'
)
"""Preset dictionary for compression: text that all rows have in common.

It is part of the file format: if one byte of it changes, no existing row can be read.
"""


def compress(text: bytes, level: int = 3, skeleton: bytes = _SKELETON) -> bytes:
    """Compress the JSON text of a database row.

    `decompress`, with the same preset dictionary, is the inverse function.
    """
    # A row repeats the names of the same canaries and nodes for each route, so a fast compression level
    # reduces it to a twelfth. Level 3 takes as long as level 1, and level 4 twice as long.
    packer = zlib.compressobj(level, zdict=skeleton)
    return packer.compress(text) + packer.flush()


def decompress(packed: bytes, skeleton: bytes = _SKELETON) -> bytes:
    """Decompress the JSON text of a database row. Raises zlib.error if the data is damaged."""
    # Rows of format 1 were compressed without the preset dictionary. zlib's header says whether one is
    # needed.
    unpacker = zlib.decompressobj(zdict=skeleton)
    text = unpacker.decompress(packed)
    if not unpacker.eof:
        raise zlib.error("incomplete data")
    return text
