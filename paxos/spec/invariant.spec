# Together with the safety properties of `protocol.spec`, these lemmas are an inductive invariant. They are checked,
# not assumed, so a reader of the specification can skip them.

# ---- Acceptors

# The acceptor will never vote below `b` again.
def has_reached(n, d, b) = d < disk(n) or d = disk(n) and b <= promised(n)
# The acceptor will never vote at `b` again.
def has_left(n, d, b) = d < disk(n) or d = disk(n) and b < promised(n)

lemma promises_bind: forall n d b: has_promised(n, d, b) implies 0 < b and is_used(b) and has_reached(n, d, b)
lemma supporters_have_promised: forall n d b: supports(n, d, b) implies has_promised(n, d, b)
lemma votes_bind: forall n d s b: voted(n, d, s, b) implies proposed(s, b) and has_reached(n, d, b)
lemma acknowledgments_are_true: forall n d s b: acknowledged(n, d, s, b) implies voted(n, d, s, b)
lemma records_are_proposed: forall n s: record(n, s) = 0 or proposed(s, record(n, s))
lemma disks_are_ordered: forall n: trimmed(n) <= committed(n) and snapshot(n) <= top

lemma votes_are_stored: forall n s b: voted(n, disk(n), s, b) implies s <= last(n) and (s <= tombstone(n) or
  (committed(n) < s implies b <= record(n, s)) and (s <= trimmed(n) implies s <= snapshot(n)))

lemma tails_are_empty: forall n d s b c:
  has_promised(n, d, c) and voted(n, d, s, b) and b < c implies s <= empty_after(n, d, c)

lemma reports_are_complete: forall n d s c: has_reported(n, d, c, s) implies has_promised(n, d, c) and
  forall b: voted(n, d, s, b) and b < c implies b <= reported(n, d, c, s)

# ---- Memberships

def is_epoch(e) = e <= top and epoch(e) = e

lemma epochs_begin: epoch(0) = 0 and floor(0) = 0
lemma epochs_are_latest: forall s: s <= top implies epoch(s) <= s and epoch(epoch(s)) = epoch(s) and
  forall e: is_epoch(e) and e <= s implies e <= epoch(s)
lemma floors_rise: forall e s: is_epoch(e) and e <= s and s <= top implies floor(e) <= floor(s)
lemma slots_are_chosen: forall s: 0 < s and s <= top implies chosen(s, floor(s)) and chosen(s, chooser(s))

lemma proposals_have_a_basis: forall s b: proposed(s, b) implies 0 < b and basis(s, b) < s and is_epoch(basis(s, b))

lemma proposals_stop_at_changes: forall s t b: proposed(s, b) and basis(s, b) < t and t < s implies
  t <= top and epoch(t) != t or continues(t, b, basis(s, b))

# A leader that has missed a membership is below every ballot that counts in it.
lemma stale_proposals_are_below_the_floor: forall s e b:
  proposed(s, b) and is_epoch(e) and basis(s, b) < e and e < s implies b < floor(e)

lemma chosen_slots_have_the_right_basis: forall s b: chosen(s, b) implies proposed(s, b) and floor(s) <= b and
  epoch(s) = (if succeeds(log(s), log(basis(s, b))) then s else basis(s, b))

# ---- Agreement

lemma chosen_slots_have_a_quorum: forall s b: chosen(s, b) implies
  quorum n of log(basis(s, b)): voted(n, disk_in(basis(s, b), n), s, b)

def can_be_chosen(e, s, b) = quorum n of log(e): voted(n, disk_in(e, n), s, b) or not has_left(n, disk_in(e, n), b)

# The invariant of Paxos, as long as the ballots above `b` agree on the membership. Otherwise, `b` cannot count in it.
lemma proposals_are_safe: forall s b c: proposed(s, c) and b < c and can_be_chosen(basis(s, c), s, b) implies
  proposed(s, b) and value(s, b) = value(s, c) or exists h: b < h and proposed(s, h) and basis(s, h) != basis(s, c)

# ---- Learning

lemma leaders_are_not_stale: forall b: index(b) <= top and floor(epoch(index(b))) <= b
lemma leaders_have_proposed: forall s b: proposed(s, b) implies has_proposed(b)
lemma commit_indexes_are_true: forall s b: proposed(s, b) and s <= index(b) implies value(s, b) = log(s)

lemma learned_records_are_chosen: forall s b: learned(s, b) implies
  s <= top and is_chosen_entry(s, b) and (epoch(s) = s implies floor(s) <= b)

def voted_before(n, d, s, b) = voted(n, d, s, chooser(s)) and (has_promised(n, d, b) implies chooser(s) < b)

lemma earlier_slots_are_chosen: forall b: chosen_earlier(b) <= top
lemma earlier_votes_precede_promises: forall s b: 0 < s and s <= chosen_earlier(b) implies
  quorum n of log(basis(s, chooser(s))): voted_before(n, disk_in(basis(s, chooser(s)), n), s, b)

# ---- Reads

lemma confirmations_are_past: forall n d b: confirmed(n, d, b) <= last_read
lemma answers_are_past: forall r s: answered(r, s) implies r <= last_read
lemma slots_are_chosen_in_order: forall s t:
  s <= t and t <= top implies chosen_after(s) <= chosen_after(t) and chosen_after(t) <= last_read

def has_stopped_confirming(n, d, s) =
  voted(n, d, s, chooser(s)) and forall b: b < chooser(s) implies confirmed(n, d, b) <= chosen_after(s)

lemma voters_confirm_no_lower_ballot: forall s: 0 < s and s <= top implies
  quorum n of log(basis(s, chooser(s))): has_stopped_confirming(n, disk_in(basis(s, chooser(s)), n), s)

# ---- Leases

def binds(n, d, b) = elapsed < granted(n, d, b) and not has_given_up(b)

lemma grants_are_past: forall n d b: granted(n, d, b) <= now and (d <= disk(n) or granted(n, d, b) = 0)
lemma grants_are_remembered: forall n b:
  has_given_up(b) or granted(n, disk(n), b) <= bound_since(n, b) or granted(n, disk(n), b) <= started(n)
lemma grants_exclude_rivals: forall n d b c: binds(n, d, b) and supports(n, d, c) implies c <= b

lemma proposals_are_supported: forall s b: proposed(s, b) implies
  quorum n of log(basis(s, b)): supports(n, disk_in(basis(s, b), n), b)

lemma leases_are_granted: forall b: has_lease(b) implies previous(lease(b)) = top and not has_given_up(b) and
  quorum n of log(epoch(top)): lease_since(b) <= granted(n, disk_in(epoch(top), n), b)

lemma leases_exclude_lower_ballots: forall b c:
  has_lease(c) and b < c implies not can_be_chosen(epoch(top), lease(c), b)

# ---- Corollaries. They follow from the invariant in any state, and split the longer arguments.

lemma ballots_that_count_have_the_right_basis: forall s b:
  proposed(s, b) and previous(s) <= top and floor(governing(s)) <= b implies basis(s, b) = governing(s)

lemma chosen_ballots_count: forall s b:
  chosen(s, b) implies proposed(s, b) and s <= top and floor(governing(s)) <= b

lemma chosen_slots_follow_their_membership: forall s b: chosen(s, b) implies basis(s, b) = governing(s)

lemma free_slots_are_not_chosen_below: forall s b c: chosen(s, c) and is_free(s, b) implies b <= c

lemma promises_report_earlier_slots: forall s b h:
  0 < s and s <= chosen_earlier(b) and is_prepared(governing(s), b, s, h) implies chooser(s) <= h

lemma earlier_slots_have_lower_ballots: forall s b:
  s <= chosen_earlier(b) and proposed(s, b) and basis(s, b) = governing(s) implies chooser(s) < b

lemma leases_exclude_higher_ballots: forall s b c:
  has_lease(b) and proposed(s, c) and basis(s, c) = epoch(top) implies c <= b
