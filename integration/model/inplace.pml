/*
 * The recovery of a keyspace that has lost its quorum (internal/host/recovery, internal/operator/disaster, raft/rescue.go).
 *
 * A lost majority goes on alone and gives out revisions. The bucket and two survivors each have any part of that history. The command
 * keeps no state, so each of its steps may come at any time and any number of times, and its order to lead may arrive late. Survivors
 * crash at any time. If the bucket is ahead, the keyspace is restored from it. Otherwise all survivors elect one of them, whose term
 * begins with the bump of the revision. Replication is assumed to copy whole logs: integration/hostsim runs the real one.
 *
 * Properties, under the names that integration/fencemodel uses for the same ones checked on the real code:
 *
 *   OneContent   no revision is given out twice with different content
 *   NothingLost  what is committed after the disaster has every write that a survivor or the bucket had, and all earlier commits
 *   BumpFirst    no new write is committed before a bump
 *
 * scripts/model.sh runs it, and with --bite breaks one rule at a time (the BUG_ switches). Two limits must be found:
 *
 *   LIMIT_CLOCK    lost nodes that give out revisions faster than the clock counts reach the bumped revision
 *   LIMIT_DEPOSED  a survivor has writes of a deposed leader, and nothing that is left shows that they were never committed. They are
 *                  kept, at revisions that the lost nodes have given to other writes. With ANY_CONTENT the other properties hold
 */

#define N 2
#define LOST 2   /* writes of the lost nodes; the k-th has the revision k and is called k */
#define WRITES 2 /* writes after the disaster, called NEW + 1 and so on */
#define TERMS 3  /* elections among the survivors */
#define SIZE (LOST + WRITES + 2 * TERMS)
#ifdef LIMIT_CLOCK
#define CLOCK 1
#else
#define CLOCK (LOST + 1) /* it stands still, so a repeated bump names a revision that is already past */
#endif

/* The other entries. STRAY is a write of the deposed leader, and VOTERS makes the survivors the only voters. */
#define NEW 10
#define STRAY 20
#define BUMP 21
#define VOTERS 22

#define DEPOSED_TERM 1
#define LOST_TERM 2
#define NOBODY N

#define HOLDS(property, condition) property = (condition); assert(property)
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define AT_LEAST(t1, n1, t2, n2) ((t1) > (t2) || (t1) == (t2) && (n1) >= (n2))
#define FURTHEST(n) AT_LEAST(log[n].term, log[n].size, log[1 - (n)].term, log[1 - (n)].size)

bool OneContent = true, NothingLost = true, BumpFirst = true;

typedef Log { byte entry[SIZE]; byte size; byte term /* of the last entry */ }
Log log[N], committed;

byte lost, bucket; /* how many writes the lost nodes have made, and shipped */
byte had;          /* the most of them that a survivor or the bucket has had */
byte given[CLOCK + SIZE + 1]; /* the write that clients have seen at each revision */
byte term = LOST_TERM, leader = NOBODY, written;
bool shut[N];
bool ordered; /* an order to lead is on its way */
bool quorum;  /* the survivors are a majority by the ordinary rules */
hidden byte i, revision, bumped, e;

#ifdef BUG_ONE_SHUTS_OUT
#define ALL_SHUT (shut[0] || shut[1])
#else
#define ALL_SHUT (shut[0] && shut[1])
#endif

#ifdef BUG_INDEX_ONLY
#define HAS_BUCKET(n) (log[n].size >= bucket)
#else
#define HAS_BUCKET(n) (bucket == 0 || AT_LEAST(log[n].term, log[n].size, LOST_TERM, bucket))
#endif
#define BUCKET_AHEAD (!HAS_BUCKET(0) && !HAS_BUCKET(1))

#ifdef BUG_BUCKET_IGNORED
#define IN_PLACE true
#else
#define IN_PLACE (!BUCKET_AHEAD)
#endif

#ifdef BUG_BUCKET_PREFERRED
#define FROM_BUCKET true
#else
#define FROM_BUCKET BUCKET_AHEAD
#endif

#ifdef BUG_ANY_SURVIVOR
#define WINS(n) true
#else
#define WINS(n) FURTHEST(n)
#endif

inline append(l, what) { l.entry[l.size] = what; l.size++; l.term = term }

inline copy(to, from) {
	for (i : 0 .. SIZE - 1) { to.entry[i] = from.entry[i] }
	to.size = from.size; to.term = from.term
}

/* takeLost makes l the first n writes of the lost nodes. */
inline takeLost(l, n) {
	l.size = n; l.term = LOST_TERM;
	for (i : 0 .. SIZE - 1) { l.entry[i] = (i < l.size -> i + 1 : 0) }
}

inline give(r, write) {
#ifndef ANY_CONTENT
	HOLDS(OneContent, given[r] == 0 || given[r] == write);
#endif
	given[r] = write
}

/* commit applies all of l, as a keyspace's machine does. */
inline commit(l) {
	revision = 0; bumped = false;
	for (i : 0 .. SIZE - 1) {
		e = l.entry[i];
		HOLDS(NothingLost, (i >= had || e == i + 1) && (i >= committed.size || e == committed.entry[i]));
		if
		:: e == 0
		:: e == VOTERS -> quorum = true
		:: e == BUMP ->
			bumped = true;
#ifdef BUG_BUMP_SETS
			revision = CLOCK
#else
			revision = MAX(revision + 1, CLOCK)
#endif
		:: else ->
#ifndef ANY_ORDER
			HOLDS(BumpFirst, bumped || e <= LOST || e == STRAY);
#endif
			revision++; give(revision, e)
		fi
	}
	copy(committed, l)
}

active [N] proctype survivor() {
	do
	:: d_step { /* the lost nodes can reach any term, so only the shut-out keeps their entries away */
		!shut[_pid] && lost > 0 && (log[_pid].term != LOST_TERM || log[_pid].size < lost) ->
		e = (log[_pid].term == LOST_TERM -> log[_pid].size + 1 : 1);
		takeLost(log[_pid], e); had = MAX(had, e);
		leader = (leader == _pid -> NOBODY : leader)
	}
	:: shut[_pid] = true
	:: d_step { /* a crash */
		leader = (leader == _pid -> NOBODY : leader);
#ifdef BUG_FORGETFUL
		shut[_pid] = false
#endif
	}
	:: d_step { /* the rescue election */
		ordered && leader == NOBODY && term < LOST_TERM + TERMS && WINS(_pid) ->
		term++; leader = _pid;
#if !defined(BUG_NO_BUMP) && !defined(BUG_BUMP_PROPOSED)
		append(log[_pid], BUMP)
#endif
	}
#ifdef BUG_BUMP_PROPOSED
	:: d_step { leader == _pid && log[_pid].term < term -> append(log[_pid], BUMP) }
#endif
	:: d_step { quorum && leader == NOBODY && term < LOST_TERM + TERMS && FURTHEST(_pid) -> term++; leader = _pid }
	:: d_step { leader == _pid && written < WRITES -> written++; append(log[_pid], NEW + written) }
	:: d_step { leader == _pid && !quorum && committed.term == term && log[_pid].size == committed.size -> append(log[_pid], VOTERS) }
	:: d_step { leader == _pid && log[_pid].term == term -> copy(log[1 - _pid], log[_pid]) }
	:: d_step { leader == _pid && log[1 - _pid].term == term -> commit(log[1 - _pid]) }
	od
}

active proctype world() {
#ifdef LIMIT_DEPOSED
	d_step { log[0].entry[0] = STRAY; log[0].entry[1] = STRAY; log[0].size = 2; log[0].term = DEPOSED_TERM }
#endif
	do
	:: d_step { lost < LOST -> lost++; give(lost, lost) }
	:: d_step { !shut[0] && !shut[1] && term == LOST_TERM -> bucket = lost; had = MAX(had, bucket) } /* only until the command begins */
	:: d_step { ALL_SHUT && !quorum && IN_PLACE -> ordered = true }
	:: d_step { /* a new group takes the name, and orders for the old one no longer matter */
		ALL_SHUT && !quorum && FROM_BUCKET && term < LOST_TERM + TERMS ->
		term++; leader = NOBODY; ordered = false;
		takeLost(log[0], bucket);
#ifndef BUG_RESTORE_NO_BUMP
		append(log[0], BUMP);
#endif
		append(log[0], VOTERS); copy(log[1], log[0]); commit(log[0])
	}
	od
}
