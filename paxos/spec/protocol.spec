# The safety specification of one group. It is proved, model-checked and compared with every simulated run: see
# `paxos/book/verification.md`. The notation is described in `paxos/src/testing/sim/spec/parse.rs`.
#
# The state consists of the disks, and of facts that messages have stated. A fact stays available, but nobody has to
# use it, which covers loss, delay, duplication and reordering. A crash ends a ballot and forgets the grants.
# There are no batches, windows or election timers: any action may occur whenever its conditions hold.
#
# Conditions use only what a node has stored or was sent. `s <= top` holds once any leader has announced a
# commit index of at least `s`, and a node that has committed the slots up to `s` knows their `log` and `epoch`.
#
# Assumptions:
#
# 1. No node lies, and all nodes start from the same initial membership.
# 2. A synced write is atomic and stays, unless `damage`, `remove` or `replace_disk` occurs. Damage is detected, and no
#    disk is rolled back or copied. A new disk has a new id.
# 3. A membership admits one disk per voter. It may lack a disk's id at first. That disk is not lost until its id is
#    recorded by enough voters that the others, together with its own node, are no quorum: with three voters, by both peers.
# 4. A ballot is used by one incarnation of one node, which therefore knows what that ballot has proposed and chosen.
# 5. For leases only, clock drift is bounded: some span of true time is at least what any clock measures as
#    `Lease::usable`, and at most what any clock measures as `Lease::duration`. `elapsed` trails `now` by that span. A restart
#    does not shorten the duration.
# 6. Heartbeat rounds and request ids show which replies were sent after a read began. `last_read`, `chosen_after` and
#    `chooser` stand for them, and for the commit index that a leader has noted for the read.
# 7. A tombstone is dropped only for a different bootstrap, which is another group.

# Each sort is totally ordered, begins at 0, and has its own variable names.
sort Node: n m
sort Disk: d          # the successive disks of a node; an acceptor is a node together with a disk
sort Ballot: b c h    # 0 stands for none
sort Slot: s t e      # slot 0 holds the initial membership; `e` is always the slot of a membership
sort Entry: v         # commands or a membership
sort Read: r          # in the order in which they begin
sort Time: x y        # true time

const voter(Entry, Node): Bool        # `quorum n of v` ranges over a majority of these
const admitted(Entry, Node): Disk
const succeeds(Entry, Entry): Bool    # the first is a membership whose version follows that of the second

# ---- Disks. Every variable starts as 0 or false.

var disk(Node): Disk
var promised(Node): Ballot
var record(Node, Slot): Ballot        # stands for the entry proposed at that ballot
var damaged(Node, Slot): Bool
var last(Node): Slot                  # the disk has never voted above this slot
var committed(Node): Slot
var snapshot(Node): Slot              # the highest that the node has saved
var trimmed(Node): Slot
var tombstone(Node): Slot             # votes up to this slot may have been deleted

def stored(n, s) = if damaged(n, s) or s <= trimmed(n) then 0 else record(n, s)

# ---- Timers, of which a node sees only whether they have run out

var now: Time
var elapsed: Time
var started(Node): Time
var bound_since(Node, Ballot): Time
var lease_since(Ballot): Time

# ---- Facts about acceptors

var has_promised(Node, Disk, Ballot): Bool
var empty_after(Node, Disk, Ballot): Slot
var has_reported(Node, Disk, Ballot, Slot): Bool
var reported(Node, Disk, Ballot, Slot): Ballot
var supports(Node, Disk, Ballot): Bool
var voted(Node, Disk, Slot, Ballot): Bool
var acknowledged(Node, Disk, Slot, Ballot): Bool
var confirmed(Node, Disk, Ballot): Read
var granted(Node, Disk, Ballot): Time
var learned(Slot, Ballot): Bool       # a replica has concluded that this record holds the chosen entry

# ---- Facts about leaders

var is_used(Ballot): Bool             # its own node is the first to promise it
var chosen_earlier(Ballot): Slot
var has_proposed(Ballot): Bool
var index(Ballot): Slot               # the commit index
var proposed(Slot, Ballot): Bool
var value(Slot, Ballot): Entry
var basis(Slot, Ballot): Slot         # the membership that the leader expected to govern the slot
var chosen(Slot, Ballot): Bool
var lease(Ballot): Slot               # the leader answers reads from the slots below this one; 0 without a lease
var has_given_up(Ballot): Bool
var answered(Read, Slot): Bool        # from the slots below this one

# ---- The chosen prefix, as recorded when each slot was first chosen

var top: Slot
var log(Slot): Entry
var epoch(Slot): Slot                 # the last membership that took effect up to this slot
var floor(Slot): Ballot               # the lowest ballot at which the slot was chosen; no condition reads it
var chooser(Slot): Ballot
var chosen_after(Slot): Read
var last_read: Read

def governing(s) = epoch(previous(s))
def disk_in(e, n) = admitted(log(e), n)

# ---- Phase 1. A `Promise` message is a `support`, with the reports of its slots.

action campaign(b, s)
  require "the ballot is new": not is_used(b)
  require "the slot is chosen": s <= top
  chosen_earlier(b) := s

action promise(n, b)
  require "the promise rises": promised(n) < b
  promised(n) := b
  is_used(b) := true
  has_promised(n, disk(n), b) := true
  empty_after(n, disk(n), b) := last(n)

action report(n, b, s, h)
  require "the promise is durable": has_promised(n, disk(n), b)
  require "the slot is above the commit index": committed(n) < s
  require "the slot is above the tombstone": tombstone(n) < s
  require "the record is not damaged": not damaged(n, s)
  require "the stored vote is reported": h = stored(n, s)
  has_reported(n, disk(n), b, s) := true
  reported(n, disk(n), b, s) := h

action support(n, b)
  require "the promise is durable": has_promised(n, disk(n), b)
  require "no grant to a lower ballot binds the node": forall c: c < b implies bound_since(n, c) <= elapsed
  require "the node has waited since its start": started(n) <= elapsed
  supports(n, disk(n), b) := true

def reports_at_most(n, d, b, s, h) =
  supports(n, d, b) and (empty_after(n, d, b) < s or has_reported(n, d, b, s) and reported(n, d, b, s) <= h)

# A quorum of membership `e` has reported to leader `b` no vote above `h` in slot `s`.
def is_prepared(e, b, s, h) = quorum n of log(e): reports_at_most(n, disk_in(e, n), b, s, h)

# ---- Phase 2, and membership changes. Any membership may succeed any other.

def continues(s, b, e) = proposed(s, b) and basis(s, b) = e and not succeeds(value(s, b), log(e))
def has_same_entry(s, b, c) = proposed(s, b) and value(s, b) = value(s, c)

# A leader begins at commit index `s`. Its node has recorded the latest membership with ballot `c`.
action lead(b, s, c)
  require "the ballot has proposed nothing": not has_proposed(b)
  require "the slot is chosen": s <= top
  require "the ballot is not below that of the membership": epoch(s) = 0 or learned(epoch(s), c) and c <= b
  index(b) := s

action propose(b, s, v, e, h)
  require "the ballot has not used the slot": index(b) < s and not proposed(s, b)
  require "the previous slot is chosen, or is the leader's own proposal and changes no members":
    previous(s) <= top and e = governing(s) or continues(previous(s), b, e)
  require "a quorum has promised, and has reported no vote above the adopted one": is_prepared(e, b, s, h)
  require "the entry is that of the adopted vote": h = 0 or proposed(s, h) and value(s, h) = v
  has_proposed(b) := true
  proposed(s, b) := true
  value(s, b) := v
  basis(s, b) := e

action vote(n, s, b)
  require "the entry is proposed": proposed(s, b)
  require "no higher ballot is promised": promised(n) <= b
  require "the ballot is promised": b <= promised(n)
  require "the slot is above the commit index": committed(n) < s
  record(n, s) := b
  damaged(n, s) := false
  last(n) := s when last(n) < s
  voted(n, disk(n), s, b) := true

action acknowledge(n, s, b)
  require "the vote is durable": voted(n, disk(n), s, b)
  acknowledged(n, disk(n), s, b) := true

# Leader `b` advances its commit index, and may reply to the client.
action choose(b, s)
  require "the slot follows the leader's commit index": previous(s) = index(b)
  require "a quorum of the slot's membership has acknowledged the ballot":
    quorum n of log(governing(s)): acknowledged(n, disk_in(governing(s), n), s, b)
  index(b) := s
  chosen(s, b) := true
  lease(b) := 0
  floor(s) := b when top < s or b < floor(s)
  top := s when top < s
  log(s) := value(s, b) when top < s
  epoch(s) := (if succeeds(value(s, b), log(governing(s))) then s else governing(s)) when top < s
  chooser(s) := b when top < s
  chosen_after(s) := last_read when top < s

# The leader receives a peer's committed record. In any other case, it steps down.
action leader_learns(b, s, c)
  require "the slot follows the leader's commit index": previous(s) = index(b)
  require "the peer's record is learned": learned(s, c)
  require "the leader has proposed the same entry": has_same_entry(s, b, c)
  require "the entry changes no members": epoch(s) != s
  index(b) := s

# The leader's database has applied the slot in an earlier incarnation, so it needs no votes.
action leader_recalls(b, s)
  require "the slot follows the leader's commit index": previous(s) = index(b)
  require "the slot was chosen before the ballot was used": s <= chosen_earlier(b)
  require "the leader has proposed the slot": proposed(s, b)
  index(b) := s

# ---- Learning, repair and trimming

action learn_from_leader(b, s)
  require "the record has the leader's ballot": proposed(s, b)
  require "the leader's commit index covers the slot": s <= index(b)
  learned(s, b) := true

# The node keeps its own record at `b`, instead of a peer's at `c`.
action learn_from_peer(b, s, c)
  require "the peer's record is learned": learned(s, c)
  require "the entries are equal": has_same_entry(s, b, c)
  require "a membership keeps the higher ballot": epoch(s) != s or c <= b
  learned(s, b) := true

# Candidate `b` replaces a damaged record by the highest vote in its promises.
action repair(b, s, h)
  require "the slot was chosen before the ballot was used": s <= chosen_earlier(b)
  require "a quorum has promised, and has reported no higher vote": is_prepared(governing(s), b, s, h)
  require "the entry is that of the vote": proposed(s, h)
  learned(s, h) := true

# The record is the node's own, or a peer's that fills a gap or repairs damage. It is no vote.
action commit(n, s, b)
  require "the earlier slots are committed": previous(s) <= committed(n)
  require "the record is learned": learned(s, b)
  record(n, s) := b
  damaged(n, s) := false
  committed(n) := s when committed(n) < s

# The node's own snapshot, or one from a peer.
action save_snapshot(n, s)
  require "the slot is chosen": s <= top
  snapshot(n) := s when snapshot(n) < s

action trim(n, s)
  require "a snapshot covers the slot": s <= snapshot(n)
  trimmed(n) := s when trimmed(n) < s
  committed(n) := s when committed(n) < s

# ---- Faults and removals, in any number

# A record becomes unreadable, or readable again.
action damage(n, s)
  damaged(n, s) := not damaged(n, s)

# The new disk counts only in memberships that admit it, so its readmission is an ordinary change.
action replace_disk(n, d)
  require "the disk has a new id": disk(n) < d
  disk(n) := d
  clear promised record damaged last committed snapshot trimmed tombstone of n

# The node deletes its replica, but keeps its disk.
action remove(n, b, t)
  require "the tombstone keeps the promise": promised(n) <= b
  require "the tombstone covers all votes": last(n) <= t
  promised(n) := b
  tombstone(n) := t
  last(n) := t
  clear record damaged committed trimmed of n

# A new replica starts after a chosen slot, without a snapshot.
action fence(n, s)
  require "the slot is chosen": s <= top
  require "the tombstone covers all votes": last(n) <= tombstone(n)
  trimmed(n) := s
  committed(n) := s

# ---- Read indexes

def was_chosen_before(s, r) = s <= top and chosen_after(s) < r
def is_free(s, b) = is_prepared(governing(s), b, s, 0)

action begin_read(r)
  require "the read is new": last_read < r
  last_read := r

# A heartbeat reply, an endorsement, or the leader's own state.
action confirm(n, b)
  require "no higher ballot is promised": promised(n) <= b
  confirmed(n, disk(n), b) := last_read

# Leader `b` gives read `r` the index `previous(s)`.
action answer_read(r, b, s, t)
  require "the index is chosen": 0 < s and previous(s) <= top
  require "phase 1 has found nothing in the next slot, or in that of an earlier membership":
    is_free(t, b) and (t = s or 0 < t and t < s and epoch(t) = t)
  require "the index is at least the leader's commit index when the read began":
    not (was_chosen_before(s, r) and chooser(s) = b)
  require "a quorum has confirmed the ballot since the read began":
    quorum n of log(governing(s)): r <= confirmed(n, disk_in(governing(s), n), b)
  answered(r, s) := true

# ---- Leases

action tick(x, y)
  require "time does not go back": now <= x and elapsed <= y
  now := x
  elapsed := y

action grant(n, b)
  require "no higher ballot is promised": promised(n) <= b
  granted(n, disk(n), b) := now
  bound_since(n, b) := now

action restart(n)
  started(n) := now
  clear bound_since of n

# Leader `b` holds a lease at the commit index `previous(s)`, counted from a heartbeat that it sent at time `x`.
action hold_lease(b, s, x)
  require "the index is chosen": previous(s) <= top
  require "phase 1 has found nothing in the next slot": is_free(s, b)
  require "the index is the leader's commit index": not chosen(s, b)
  require "the leader has not given up its lease": not has_given_up(b)
  require "a quorum has granted the lease since it began":
    quorum n of log(governing(s)): x <= granted(n, disk_in(governing(s), n), b)
  lease(b) := s
  lease_since(b) := x

# The leader sends `TakeOver`, or steps down.
action give_up_lease(b)
  lease(b) := 0
  has_given_up(b) := true

action release(n, b)
  require "the leader has given up its lease": has_given_up(b)
  bound_since(n, b) := 0

# ---- Safety

def is_chosen_entry(s, b) = proposed(s, b) and value(s, b) = log(s)
def has_lease(b) = lease(b) != 0 and elapsed < lease_since(b)

safety agreement: forall s b: chosen(s, b) implies s <= top and value(s, b) = log(s)

safety replicas_hold_the_chosen_prefix: forall n: committed(n) <= top and
  forall s: trimmed(n) < s and s <= committed(n) implies is_chosen_entry(s, record(n, s))

safety later_leaders_keep_chosen_entries: forall s b c:
  chosen(s, b) and b < c and proposed(s, c) implies value(s, c) = value(s, b)

# Only a fault or a removal takes a chosen entry from a voter that has saved no snapshot of it.
safety voters_keep_chosen_entries: forall n s b: chosen(s, b) and voted(n, disk(n), s, b) implies
  is_chosen_entry(s, stored(n, s)) or s <= snapshot(n) or damaged(n, s) or s <= tombstone(n)

safety reads_are_current: forall r s t: answered(r, s) and s <= t implies not was_chosen_before(t, r)

safety leases_are_current: forall b: has_lease(b) implies top < lease(b)
