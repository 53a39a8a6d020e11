/*
 * A follower that commits by itself (raft/offer.go; raft/THESIS.md#a-follower-commits-by-itself).
 *
 * Nodes 0, 1 and 2 are voters. Node 0 leads term 1, whose first entry is committed and applied everywhere. The logs here begin after it.
 *
 *   Agreement    replicas commit the same entries, and none removes an entry that it has committed
 *   NothingLost  whoever could win an election now has all that any replica has ever committed
 *   NoStaleRead  a leader that could confirm a read now gives it an index that covers all that any replica has ever committed
 *
 * A log is in memory, and reaches the disk entry by entry. A crash loses the rest, the offer, the role, and perhaps the commit index.
 * The network is what each term's leader has ever said: its entries, its commit index and its offers. Any part of that may arrive at any
 * later time, twice or never, and so may an acknowledgement. That includes the commit index and the offer in the answer to a read.
 *
 * An election is one step, and puts the logs of its voters on disk, as the write of a vote does. NothingLost looks one election beyond
 * TERMS. A read is one step too, with the lowest index that the followers' answers would allow. readindex.pml has its late messages.
 * Snapshots, rescues, lost disks and the commit index in election messages are left out.
 *
 * A change of the membership takes effect when it is applied. At most one of these switches says which change a leader may propose:
 *
 *   REMOVE   node 2 goes, which leaves two voters
 *   PROMOTE  learner 3 becomes a fourth voter
 *   REPLACE  learner 3 takes the place of node 2, through a joint configuration
 *
 * The BUG_ switches break one rule each, for scripts/model.sh --bite.
 */

#ifndef TERMS
#define TERMS 2
#endif
#ifndef ENTRIES
#define ENTRIES 2
#endif

/* A membership is named by the number of changes that have led to it. Sets of nodes are bits. */
#if defined(REMOVE)
#define N 3
#define CHANGES 1
#define VOTERS(m) ((m) == 0 -> 7 : 3)
#elif defined(PROMOTE)
#define N 4
#define CHANGES 1
#define VOTERS(m) ((m) == 0 -> 7 : 15)
#elif defined(REPLACE)
#define N 4
#define CHANGES 2
#define VOTERS(m) ((m) == 0 -> 7 : 11)
#else
#define N 3
#define CHANGES 0
#define VOTERS(m) 7
#endif
#define JOINT(m) (CHANGES == 2 && (m) == 1)
#define HAS(set, n) ((set) >> (n) & 1)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3))
#define MAJORITY(of, set) (2 * COUNT((of) & (set)) > COUNT(of))
#define QUORUM(m, set) (MAJORITY(VOTERS(m), set) && (!JOINT(m) || MAJORITY(7, set)))
#define IS_VOTER(m, n) (HAS(VOTERS(m), n) || JOINT(m) && HAS(7, n))

/* A log is a number with three bits for each of at most four entries: the term, plus CHANGE for a change of the membership. */
#define CHANGE 4
#define ENTRY(l, i) ((l) >> 3 * ((i) - 1) & 7)
#define PREFIX(l, i) ((l) & (1 << 3 * (i)) - 1)
#define WITH(l, i, e) (PREFIX(l, (i) - 1) | (e) << 3 * ((i) - 1))
#define LENGTH(l) (((l) > 0) + ((l) > 7) + ((l) > 63) + ((l) > 511))
#define TERM_AT(l, i) ((i) == 0 -> 1 : ENTRY(l, i) & 3)
#define CHANGES_IN(l) (HAS(l, 2) + HAS(l, 5) + HAS(l, 8) + HAS(l, 11))
#define MIN(a, b) ((a) < (b) -> (a) : (b))
#define MAX(a, b) ((a) > (b) -> (a) : (b))

/* The replicas. */
short mem[N], disk[N];
byte term[N] = 1;
bool leads[N];
byte last[N], durable[N], commit[N], verified[N], offered[N];
byte membership[N];

/* The network, by term, or by term and follower. */
#define AT(t, n) (((t) - 1) * N + (n))
byte terms = 1; /* the latest term */
byte leaderOf[TERMS + 1];
short sentLog[TERMS + 1];
byte sentCommit[TERMS + 1];
byte sentOffer[TERMS * N], acknowledged[TERMS * N];

short chosen; /* the longest log that any replica has committed */

bool Agreement = true, NothingLost = true, NoStaleRead = true;

hidden byte a, b, set, readAt;

/* Core.whyChangeMustWait */
#define OWN_TERM_COMMITTED(n) (TERM_AT(mem[n], commit[n]) == term[n])
#define NO_CHANGE_PENDING(n) (CHANGES_IN(mem[n]) == membership[n])

/* Core.advanceOffer and Core.mayOffer */
#ifdef BUG_OFFER_BEFORE_SYNC
#define OFFERABLE(n) last[n]
#else
#define OFFERABLE(n) durable[n]
#endif
#ifdef BUG_ANY_QUORUM
#define PAIR_IS_QUORUM(m) true
#else
#define PAIR_IS_QUORUM(m) (COUNT(VOTERS(m)) <= 3 && !JOINT(m))
#endif
#if defined(BUG_OLDER_TERM)
#define SETTLED(n) NO_CHANGE_PENDING(n)
#elif defined(BUG_ACROSS_CHANGE)
#define SETTLED(n) OWN_TERM_COMMITTED(n)
#else
#define SETTLED(n) (OWN_TERM_COMMITTED(n) && NO_CHANGE_PENDING(n))
#endif
#define COMMIT_BOUND(n) MAX(commit[n], offered[n])

/* Core.offerFor */
#ifdef BUG_OFFER_TO_LEARNER
#define GETS_OFFERS(m, n) true
#else
#define GETS_OFFERS(m, n) IS_VOTER(m, n)
#endif

/* Core.commitOffered */
#ifdef BUG_COMMIT_BEFORE_SYNC
#define STORED(n) last[n]
#else
#define STORED(n) durable[n]
#endif

/* Core.startReadRound */
#ifdef BUG_READ_OMITS_OFFER
#define READ_INDEX(n) commit[n]
#else
#define READ_INDEX(n) COMMIT_BOUND(n)
#endif

/* Core.isOfferUnused: what a follower's answer to a read's round says. */
#ifdef BUG_ROUND_SAYS_COMMIT
#define ANSWERS(n) commit[n]
#else
#define ANSWERS(n) MAX(commit[n], durable[n])
#endif

#define FOLLOWS(n) (leaderOf[term[n]] != (n))
#define RANK(n) (8 * TERM_AT(mem[n], last[n]) + last[n])
#define ELECTABLE(n) (IS_VOTER(membership[n], n) && CHANGES_IN(PREFIX(mem[n], commit[n])) == membership[n])

/* Unless node 2 is to go, a run in which it wins term 2 is the mirror image of one in which node 1 does. */
#define MIRRORED(n) ((n) == 2 && terms == 1 && HAS(VOTERS(CHANGES), 2))

/* findSupporters sets set to the nodes that would vote for n. */
inline findSupporters(n) {
	set = 0;
	for (b : 0 .. N - 1) { set = set | (RANK(b) <= RANK(n)) << b }
}

/* Core.setRole */
inline enterTerm(n, t) {
	term[n] = t;
	leads[n] = false;
	verified[n] = commit[n];
#ifndef BUG_OFFER_OUTLIVES_TERM
	offered[n] = 0
#endif
}

inline append(n, e) {
	last[n]++;
	mem[n] = WITH(mem[n], last[n], e)
}

/* A node that has the second change knows that the first is committed: the commit index is sent and stored with the entries. */
inline commitEarlierChange(n) {
	do
	:: CHANGES_IN(PREFIX(mem[n], commit[n])) + 1 < CHANGES_IN(mem[n]) -> commit[n]++
	:: else -> break
	od;
	verified[n] = MAX(verified[n], commit[n])
}

/* Core.handleAppend, for the next entry. After a truncation the disk keeps the old entries until the next write. */
inline takeEntry(n) {
	verified[n]++;
	if
	:: PREFIX(mem[n], verified[n]) != PREFIX(sentLog[term[n]], verified[n]) ->
		last[n] = verified[n];
		mem[n] = PREFIX(sentLog[term[n]], last[n]);
		durable[n] = MIN(durable[n], last[n] - 1);
		commitEarlierChange(n)
	:: else
	fi
}

/* Core.advanceCommit */
inline advanceCommit(n) {
	for (a : commit[n] + 1 .. last[n]) {
		set = (durable[n] >= a) << n;
		for (b : 0 .. N - 1) { set = set | (acknowledged[AT(term[n], b)] >= a) << b }
		if :: TERM_AT(mem[n], a) == term[n] && QUORUM(membership[n], set) -> commit[n] = a; break :: else fi
	}
}

inline crash(n) {
	mem[n] = disk[n];
	last[n] = LENGTH(mem[n]);
	commit[n] = MIN(commit[n], durable[n]);
	durable[n] = last[n];
	offered[n] = 0;
	enterTerm(n, term[n]);
	commitEarlierChange(n)
}

inline elect(n, voters) {
	terms++;
	for (a : 0 .. N - 1) {
		if :: HAS(voters, a) -> enterTerm(a, terms); disk[a] = mem[a]; durable[a] = last[a] :: else fi
	}
	leaderOf[terms] = n;
	leads[n] = true;
	append(n, terms)
}

/* send adds to the network what n says now. A follower gets an offer at once, which is no limit, as it may use it late or never. */
inline send(n) {
	if
	:: leads[n] ->
		sentLog[term[n]] = mem[n];
		sentCommit[term[n]] = commit[n];
		for (a : 0 .. N - 1) {
			if
			:: a != n && offered[n] > commit[n] && GETS_OFFERS(membership[n], a) -> sentOffer[AT(term[n], a)] = offered[n]
			:: else
			fi
		}
		leads[n] = IS_VOTER(membership[n], n)
	:: else
	fi;
	for (a : 0 .. N - 1) {
		if
		:: FOLLOWS(a) ->
			offered[a] = MAX(offered[a], sentOffer[AT(term[a], a)]);
			acknowledged[AT(term[a], a)] = MAX(acknowledged[AT(term[a], a)], MIN(verified[a], durable[a]))
		:: else
		fi
	}
}

/* forget clears what can have no effect any more, so that the search has fewer states. */
inline forget() {
	for (a : 0 .. N - 1) {
		if :: offered[a] <= commit[a] -> offered[a] = 0 :: else fi;
		if :: !FOLLOWS(a) -> verified[a] = 0 :: else fi;
		for (b : 1 .. terms) {
			if :: term[a] > b || sentOffer[AT(b, a)] <= sentCommit[b] -> sentOffer[AT(b, a)] = 0 :: else fi;
			if
			:: !leads[leaderOf[b]] || term[leaderOf[b]] != b || acknowledged[AT(b, a)] <= sentCommit[b] -> acknowledged[AT(b, a)] = 0
			:: else
			fi
		}
	}
	for (b : 1 .. terms - 1) {
		set = 0;
		for (a : 0 .. N - 1) { set = set | (term[a] <= b && (a != leaderOf[b] || leads[a])) }
		if :: set == 0 -> sentLog[b] = 0; sentCommit[b] = 0 :: else fi
	}
}

inline check(n) {
	a = MIN(commit[n], LENGTH(chosen));
	Agreement = commit[n] <= last[n] && PREFIX(mem[n], a) == PREFIX(chosen, a);
	assert(Agreement);
	chosen = MAX(chosen, PREFIX(mem[n], commit[n]));
#ifndef ONLY_AGREEMENT
	for (a : 0 .. N - 1) {
		if
		:: PREFIX(mem[a], LENGTH(chosen)) != chosen && ELECTABLE(a) ->
			findSupporters(a);
			NothingLost = !QUORUM(membership[a], set);
			assert(NothingLost)
		:: else
		fi;
		readAt = commit[a];
		for (b : 0 .. N - 1) {
			if
			:: b != a && IS_VOTER(membership[a], b) && (term[b] != term[a] || MIN(sentOffer[AT(term[a], b)], ANSWERS(b)) > commit[a]) ->
				readAt = READ_INDEX(a)
			:: else
			fi
		}
		if
		:: leads[a] && OWN_TERM_COMMITTED(a) && readAt < LENGTH(chosen) ->
			set = 0;
			for (b : 0 .. N - 1) { set = set | (term[b] <= term[a]) << b }
			NoStaleRead = !QUORUM(membership[a], set);
			assert(NoStaleRead)
		:: else
		fi
	}
#endif
}

active proctype world() {
	byte n, voters;
	leads[0] = true;
end:	do
	:: atomic {
		if :: n = 0 :: n = 1 :: n = 2 :: N > 3 -> n = 3 fi;
		if
		/* A candidate. Nodes that are not needed for the quorum can enter the term later, as followers. */
		:: terms < TERMS && last[n] < ENTRIES && ELECTABLE(n) && !MIRRORED(n) ->
			if :: voters = 3 :: voters = 5 :: voters = 6 :: N > 3 -> select(voters : 7 .. 14) fi;
			d_step {
				findSupporters(n);
				if :: HAS(voters, n) && (voters & ~set) == 0 && QUORUM(membership[n], voters) -> elect(n, voters) :: else fi;
				skip
			}

		/* A leader. */
		:: leads[n] && last[n] < ENTRIES -> append(n, term[n])
		:: leads[n] && last[n] < ENTRIES && membership[n] < CHANGES && OWN_TERM_COMMITTED(n) && NO_CHANGE_PENDING(n) ->
			append(n, term[n] + CHANGE)
		:: leads[n] && commit[n] < last[n] -> d_step { advanceCommit(n); skip }
		:: leads[n] && COMMIT_BOUND(n) < OFFERABLE(n) && PAIR_IS_QUORUM(membership[n]) && SETTLED(n) ->
			offered[n] = COMMIT_BOUND(n) + 1

		/* A follower. */
		:: term[n] < terms -> enterTerm(n, terms)
		:: term[n] + 1 < terms -> enterTerm(n, term[n] + 1)
		:: FOLLOWS(n) && verified[n] < LENGTH(sentLog[term[n]]) -> d_step { takeEntry(n); skip }
		:: FOLLOWS(n) && commit[n] < MIN(sentCommit[term[n]], verified[n]) -> commit[n]++
		:: FOLLOWS(n) && commit[n] < MIN(offered[n], MIN(verified[n], STORED(n))) -> commit[n]++
#ifdef BUG_READ_INDEX_COMMITS
		/* Version 0.10 commits up to the index in the answer to a read. */
		:: FOLLOWS(n) && commit[n] < MIN(sentOffer[AT(term[n], n)], verified[n]) -> commit[n]++
#endif

		/* Any replica. */
		:: durable[n] < last[n] -> durable[n]++; disk[n] = PREFIX(mem[n], durable[n])
		:: membership[n] < CHANGES_IN(PREFIX(mem[n], MIN(commit[n], durable[n]))) -> membership[n]++
#ifndef NO_CRASHES
		:: d_step { crash(n) }
		:: d_step { commit[n] = 0; membership[n] = 0; crash(n) }
#endif
		:: else
		fi;
		d_step { send(n); check(n); forget(); n = 0; voters = 0 } }
	od
}
