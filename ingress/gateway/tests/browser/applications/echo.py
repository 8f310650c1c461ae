"""A WebSocket server that sends back each message. The arguments are its address and its port."""

import asyncio
import sys

import websockets


async def echo(socket):
    async for message in socket:
        await socket.send(message)


async def main():
    async with websockets.serve(echo, sys.argv[1], int(sys.argv[2]), subprotocols=["chat"]):
        await asyncio.Future()


asyncio.run(main())
