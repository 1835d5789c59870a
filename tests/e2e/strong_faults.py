"""Kills, pauses and cuts for a `CuttableCluster` of three nodes. Each fault has ended when its function returns."""

import random
import signal
import time

# A fault lasts long enough for an election, and for writes under the next leader.
FAULT_SECONDS = 4


def kill(*nodes):
    for node in nodes:
        node.kill()
    time.sleep(random.uniform(0, FAULT_SECONDS))
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait()


def pause(node):
    node.process.send_signal(signal.SIGSTOP)
    time.sleep(FAULT_SECONDS)
    node.process.send_signal(signal.SIGCONT)


def cut(cluster, pairs):
    with cluster.cut(pairs):
        time.sleep(FAULT_SECONDS)


# Each fault gets the cluster, the leader of a random shard, and its two followers.
FAULTS = {
    "kill the leader": lambda cluster, leader, a, b: kill(leader),
    "kill the leader and a follower": lambda cluster, leader, a, b: kill(leader, a),
    "kill all": lambda cluster, leader, a, b: kill(leader, a, b),
    "pause the leader": lambda cluster, leader, a, b: pause(leader),
    "pause a follower": lambda cluster, leader, a, b: pause(a),
    "isolate the leader": lambda cluster, leader, a, b: cut(
        cluster, [(leader, a), (leader, b), (a, leader), (b, leader)]
    ),
    "cut the answers to the leader": lambda cluster, leader, a, b: cut(cluster, [(a, leader), (b, leader)]),
    "cut the leader from a follower": lambda cluster, leader, a, b: cut(cluster, [(leader, a), (a, leader)]),
}
