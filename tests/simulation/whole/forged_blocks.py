"""A member that answers whoever lacks blocks with blocks of its own making, under certificates that nobody signed."""

from msgspec.structs import replace

from caretrace.protocol.block import decode_certified_block
from caretrace.protocol.codec import encode
from node.ledger.replication.wire import BLOCKS_RESPONSE, BLOCKS_SERVICE, NEXT_BLOCKS_SERVICE
from tests.simulation.whole.world import World


def forge_blocks(world: World, liar: str, sender: str, service: str, answer: bytes) -> bytes:
    """Change the first block that the liar gives, and say that it is certified as well."""
    if sender != liar or service not in (BLOCKS_SERVICE, NEXT_BLOCKS_SERVICE):
        return answer
    decoded = BLOCKS_RESPONSE.decode(answer)
    if not decoded.blocks:
        return answer
    block = decode_certified_block(decoded.blocks[0])
    header = replace(block.header, time_ms=block.header.time_ms + 1)
    certificate = replace(block.certificate, digest=header.digest())
    forged = encode(replace(block, header=header, certificate=certificate))
    world.note(liar, f"forges block {header.height}")
    world.seen["blocks forged"] += 1
    return encode(replace(decoded, blocks=(forged, *decoded.blocks[1:])))
