from oarlock.host.own_address import own_address

NONE = "0" * 32
ROUTES4 = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n"


def write_ipv6(tables, routes, addresses):
    """Write the tables like the kernel, except for columns that do not matter."""
    (tables / "ipv6_route").write_text(
        "".join(
            f"{to} {length} {NONE} 00 {NONE} {metric} 1 0 {flags} {name}\n"
            for to, length, metric, flags, name in routes
        )
    )
    (tables / "if_inet6").write_text("".join(f"{host} 04 40 {rest}\n" for host, rest in addresses))


def test_the_address_belongs_to_the_best_default_route(tmp_path):
    routes = [
        ("fd" + NONE[2:], "40", "1", "1", "eth0"),  # a route to a single network
        (NONE, "00", "ffffffff", "200200", "lo"),  # a reject route
        (NONE, "00", "400", "3", "eth1"),
        (NONE, "00", "100", "3", "eth2"),
    ]
    addresses = [
        ("fd" + "0" * 29 + "1", "00 80 eth1"),
        ("fe80" + "0" * 27 + "2", "20 80 eth2"),  # link-local
        ("fd" + "0" * 29 + "3", "00 01 eth2"),  # temporary
        ("fd" + "0" * 29 + "4", "00 80 eth2"),
    ]
    write_ipv6(tmp_path, routes, addresses)
    assert own_address(ipv6=True, tables=tmp_path) == "fd00::4"
    (tmp_path / "route").write_text(
        ROUTES4 + "eth0 000200C0 0 1 0 0 0 00FFFFFF 0 0 0\nlo 00000000 0 3 0 0 5 00000000 0 0 0\n"
    )
    assert own_address(tables=tmp_path) == "127.0.0.1"


def test_without_a_default_route_there_is_no_address(tmp_path):
    for ipv6 in (False, True):
        assert own_address(ipv6, tmp_path) == ""
    write_ipv6(tmp_path, [], [])
    (tmp_path / "route").write_text(ROUTES4)
    for ipv6 in (False, True):
        assert own_address(ipv6, tmp_path) == ""
