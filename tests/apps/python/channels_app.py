"""The two layers of channels_redis: messages to channels and to groups, between two instances."""

import asyncio
import sys

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer

import workload

# By default, redis-py 8 ends a blocking command after 5 s, with any server. The layer blocks for just as long.
HOSTS = [{"address": workload.URL, "socket_timeout": workload.PATIENCE_SECONDS}]


async def run(layer):
    first, second = layer(hosts=HOSTS), layer(hosts=HOSTS)
    one, other = await first.new_channel(), await second.new_channel()
    await first.group_add("room", one)
    await second.group_add("room", other)
    if layer is RedisPubSubChannelLayer:
        # This layer does not wait for the confirmation of a subscription.
        await asyncio.sleep(1)
    messages = [{"type": "chat", "number": number} for number in range(20)]
    for message in messages:
        await first.send(other, message)
    assert [await second.receive(other) for _ in messages] == messages
    for message in messages:
        await second.group_send("room", message)
    assert [await first.receive(one) for _ in messages] == messages
    assert [await second.receive(other) for _ in messages] == messages
    await first.group_discard("room", one)
    await second.group_send("room", {"type": "members"})
    assert await second.receive(other) == {"type": "members"}
    waiting = asyncio.create_task(first.receive(one))
    await asyncio.sleep(0.5)
    await second.send(one, {"type": "direct"})
    assert await waiting == {"type": "direct"}
    await first.flush()
    await second.flush()


if __name__ == "__main__":
    chosen = {"core": RedisChannelLayer, "pubsub": RedisPubSubChannelLayer}[sys.argv[1]]
    asyncio.run(asyncio.wait_for(run(chosen), workload.PATIENCE_SECONDS))
