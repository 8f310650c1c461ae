#!/usr/bin/env python3
"""Seals the folder of a manager again, as a swarm in FIPS mode would have sealed it.

    ./fips.py FOLDER [UNLOCK_KEY_FILE]        changes FOLDER in place; needs python3-cryptography and python3-nacl

Debian's dockerd has no option for FIPS mode, so it cannot record such a folder. It does open Fernet records, and it starts from a
folder that this script has changed. `fips/two-locked` is `debian-12/two-locked` after this script.
"""
import base64, pathlib, re, struct, sys

from cryptography.fernet import Fernet
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

FERNET, ENTRY, CRC = 2, 2, 4


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def take_varint(data):
    end = next(at for at, byte in enumerate(data) if byte < 128) + 1
    return sum((byte & 127) << 7 * at for at, byte in enumerate(data[:end])), data[end:]


def parse(data):
    """Reads a protobuf message that has no repeated fields."""
    fields = {}
    while data:
        key, data = take_varint(data)
        value, data = take_varint(data)
        if key & 7 == 2:
            value, data = data[:value], data[value:]
        fields[key >> 3] = value
    return fields


def build(fields):
    def field(tag, value):
        return varint(tag << 3) + varint(value) if isinstance(value, int) else varint(tag << 3 | 2) + varint(len(value)) + value

    return b"".join(field(*pair) for pair in fields.items())


def crc32c(data, crc=0):
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def opened(record, key):
    fields = parse(record)
    return SecretBox(key).decrypt(fields[2], fields[3]) if fields.get(1) else fields[2]


def resealed(record, key):
    try:
        return build({1: FERNET, 2: Fernet(base64.urlsafe_b64encode(key)).encrypt(opened(record, key))})
    except CryptoError:
        # The record is from before the last change of the key, and the snapshot has replaced it.
        return record


def reseal_log(data, key):
    log, crc = b"", 0
    while any(data[:8]):
        length, padding = int.from_bytes(data[:7], "little"), data[7] & 7
        record, data = parse(data[8 : 8 + length]), data[8 + length + padding :]
        if record[1] == ENTRY:
            entry = parse(record[3])
            record[3] = build({**entry, 4: resealed(entry[4], key)})
        record[2] = crc = record[2] if record[1] == CRC else crc32c(record.get(3, b""), crc)
        frame = build(record)
        padding = -len(frame) % 8
        log += struct.pack("<Q", len(frame) | ((128 | padding) << 56 if padding else 0)) + frame + bytes(padding)
    return log + bytes(64)


folder = pathlib.Path(sys.argv[1])
unlock_key = base64.b64decode(open(sys.argv[2]).read().strip().removeprefix("SWMKEY-1-") + "=") if sys.argv[2:] else None
key_file = folder / "certificates/swarm-node.key"
header = re.search(rb"raft-dek: (\S+)", key_file.read_bytes())[1]
key = opened(base64.b64decode(header), unlock_key)
if unlock_key:
    key_file.write_bytes(key_file.read_bytes().replace(header, base64.b64encode(resealed(base64.b64decode(header), unlock_key))))
for path in folder.glob("raft/wal-v3-encrypted/*.wal"):
    path.write_bytes(reseal_log(path.read_bytes(), key))
for path in folder.glob("raft/snap-v3-encrypted/*.snap"):
    snapshot = parse(parse(path.read_bytes())[2])
    data = build({**snapshot, 1: resealed(snapshot[1], key)})
    path.write_bytes(build({1: crc32c(data), 2: data}))
