"""The Raft dissertation's formulas for the duration of elections and the rate of split votes (chapter 9).

All times are multiples of the shortest election timeout. The longest election timeout is twice the shortest.
If the timeouts are 150 to 300 ms, for example, a latency of 0.1 means 15 ms.
"""

from math import comb

from oarlock.errors import invariant


def split_vote_rate(servers: int, servers_up: int, latency: float) -> float:
    """Probability that a term has no winner, if all messages take the same time (figure 9.5).

    The first candidate gets the votes of all servers that do not time out before its request arrives. The
    vote is split if `c` or more servers, including the first candidate, time out within one network latency.
    With that many candidates, too few voters remain to give the first candidate a majority.
    """
    invariant(
        0 < servers_up <= servers and 0 <= latency <= 1, "give the running servers, and a share of the range"
    )
    c = servers_up - servers // 2 + 1
    return sum(
        comb(servers_up, k) * latency**k * (1 - latency) ** (servers_up - k)
        for k in range(c - 1, servers_up + 1)
    )


def time_of_election(servers: int, servers_up: int, latency: float, write: float = 0.0) -> float:
    """Mean time from the leader's crash to the next leader, including split votes (figure 9.7).

    The formula treats each term like the first, although the servers' timers are further apart after a split
    vote. The result is infinite if every term ends in a split vote.
    """
    split = split_vote_rate(servers, servers_up, latency)
    if split >= 1:
        return float("inf")
    one_term = 1 + 1 / (servers_up + 1) + latency
    return one_term / (1 - split) + latency + write - 1 / 4
