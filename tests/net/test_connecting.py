"""`Net.listen`, `connect` and `resolve` on real sockets, with both kinds of loop."""

import asyncio
import sys

import pytest

from kbroker.net.connecting import resolve
from kbroker.turn import Turn
from tests.support.loops import loop_of


@pytest.fixture(params=["LoopNet", *(["SelectorNet"] if sys.platform == "linux" else [])])
def loop_and_net(request):
    loop, net = loop_of(request.param, Turn())
    yield loop, net
    loop.close()


async def connect(net, ip, port):
    outcome = asyncio.get_running_loop().create_future()
    attempt = net.connect(ip, port, lambda *result: outcome.set_result(result))
    assert not outcome.done()
    await asyncio.wait_for(outcome, 30)
    attempt.cancel()  # too late to have an effect
    return outcome.result()


def test_connect_hands_over_a_connected_socket_that_does_not_block(loop_and_net):
    loop, net = loop_and_net
    (listening,) = net.listen("127.0.0.1", 0)

    sock, error = loop.run_until_complete(connect(net, *listening.getsockname()))

    with listening, sock:
        assert (None, listening.getsockname(), False) == (error, sock.getpeername(), sock.getblocking())


def test_a_port_without_a_listener_refuses(loop_and_net):
    loop, net = loop_and_net
    (listening,) = net.listen("127.0.0.1", 0)
    address = listening.getsockname()
    listening.close()

    sock, error = loop.run_until_complete(connect(net, *address))

    assert (None, ConnectionRefusedError) == (sock, type(error))


def test_a_name_in_place_of_an_address_is_reported_through_the_callback(loop_and_net):
    loop, net = loop_and_net

    _, error = loop.run_until_complete(connect(net, "localhost", 0))

    assert isinstance(error, OSError)


def test_a_cancelled_attempt_reports_nothing(loop_and_net):
    loop, net = loop_and_net
    (listening,) = net.listen("127.0.0.1", 0)
    reported = []

    async def cancel_then_connect():
        net.connect(*listening.getsockname(), lambda *result: reported.append(result)).cancel()
        return await connect(net, *listening.getsockname())

    with listening, loop.run_until_complete(cancel_then_connect())[0]:
        assert [] == reported


def test_resolve_names_each_address_once():
    assert 1 == resolve("localhost").count("127.0.0.1")


def test_resolve_raises_oserror_for_a_name_that_is_not_valid():
    with pytest.raises(OSError, match="not a valid host name"):
        resolve("a..b")
