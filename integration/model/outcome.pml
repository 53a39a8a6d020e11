/*
 * A forwarded write whose answer is lost (raft/multiraft/failover.go; raft/multiraft/DESIGN.md#forwarded-writes).
 *
 * One call of Propose at a follower, the origin, makes attempts 1, 2, ... Each has its number as its id, and the term that the origin knows.
 *
 *   AtMostOnce   the committed log has the command at most once
 *   TrueAnswer   a result is that of the command's entry, and after a definite error the command is never committed
 *
 * Raft is assumed: there is one log, and a new leader keeps its committed part and any prefix of the rest. Any leader may be the node
 * that led before, so a request or a withdrawal may reach the leader of any later term. It may also be lost, and so may its answer. The
 * origin may take an answer for lost at any moment. It applies entries late, or jumps over them with a snapshot.
 *
 * The origin may also answer as soon as it has applied the command, without the leader's reply (earlyanswer.go). So committed here means
 * committed by any replica. offer.pml shows that a new leader keeps such an entry, and that a read index covers it.
 *
 * With REMOTE the origin has no replica, and a member adopts its claim (remote.go, keptresults.go). The tag then comes with a floor, any
 * index that is committed. The member has only the results behind resultsFrom, and may drop the oldest at any moment. The origin may turn
 * to another member at any moment, which has applied any part of the log.
 *
 * The BUG_ switches break one rule each, for scripts/model.sh --bite.
 */

#ifndef ATTEMPTS
#define ATTEMPTS 3
#endif
#ifndef TERMS
#define TERMS 3
#endif
#ifndef ENTRIES
#define ENTRIES 4
#endif

/* The log begins at index 1. An entry with the id 0 is empty. */
byte termAt[ENTRIES + 1], idAt[ENTRIES + 1];
byte last, commit;
byte commands;  /* how many committed entries have the command */
byte term = 1;
byte withdrawn; /* the highest id that the leader of this term has noted */

/* The network, by id. */
byte tagTerm[ATTEMPTS + 1];
bool requestSent[ATTEMPTS + 1], withdrawalSent[ATTEMPTS + 1];

/* The origin. */
mtype = { proposing, attempting, catchingUp, withdrawing, succeeded, failed, unknown };
mtype stage = proposing;
byte id;
byte applied;
byte readIndex;  /* how far it must apply before it judges */
byte found;      /* claim.applied: the index at which it has applied the id, 0 for none */
bool skipped;    /* claim.skipped */
bool promised;   /* claim.withdrawn */
bool refused;    /* the leader has refused the present attempt */
byte promiseAt;  /* the index of the empty entry for the present attempt's withdrawal, 0 for none */

byte floor;       /* claim.floor */
byte resultsFrom; /* group.resultsFrom */

bool AtMostOnce = true, TrueAnswer = true;

/* worker.admitTag */
#ifdef BUG_ANY_TERM
#define IN_TERM(n) true
#else
#define IN_TERM(n) (tagTerm[n] == term)
#endif
#ifdef BUG_FORGETS_WITHDRAWAL
#define WITHDRAWN(n) false
#else
#define WITHDRAWN(n) ((n) <= withdrawn)
#endif

/* claims.judge and replicaRequest.handleCaughtUp */
#if defined(REMOTE) && defined(BUG_INCOMPLETE_LIST)
#define UNKNOWABLE false
#elif defined(REMOTE)
#define UNKNOWABLE (resultsFrom > floor)
#elif defined(BUG_SNAPSHOT_IGNORED)
#define UNKNOWABLE false
#else
#define UNKNOWABLE skipped
#endif
#ifdef BUG_NO_WITHDRAWAL
#define NEVER_APPLIED true
#else
#define NEVER_APPLIED (termAt[applied] > tagTerm[id] || promised)
#endif

inline append(n) {
	last++;
	termAt[last] = term;
	idAt[last] = n
}

inline closeClaim(next) {
	stage = next;
	found = 0; skipped = false; promised = false; refused = false; promiseAt = 0; readIndex = 0; floor = 0
}

/* A linearizable read: the origin goes on once it has applied all that is committed now. */
inline catchUp() {
	stage = catchingUp;
	readIndex = commit
}

inline elect() {
	do
	:: last > commit -> termAt[last] = 0; idAt[last] = 0; last--
	:: break
	od;
	if :: promiseAt > last -> promiseAt = 0 :: else fi;
	term++;
	withdrawn = 0;
	if :: last < ENTRIES -> append(0) :: else fi
}

inline judge() {
	if
	:: found != 0 -> TrueAnswer = (found <= commit && idAt[found] == id); closeClaim(succeeded)
	:: found == 0 && UNKNOWABLE -> closeClaim(unknown)
	:: found == 0 && !UNKNOWABLE && NEVER_APPLIED -> closeClaim(proposing)
	:: else -> stage = withdrawing; readIndex = 0; withdrawalSent[id] = true
	fi
}

active proctype world() {
	byte n;
end:	do
	:: atomic { select(n : 1 .. ATTEMPTS);
		if
		/* The leader. */
		:: requestSent[n] && last < ENTRIES -> requestSent[n] = false;
			if
			:: IN_TERM(n) && !WITHDRAWN(n) -> append(n)
			:: else -> refused = refused || (n == id && stage == attempting)
			fi
		:: withdrawalSent[n] && last < ENTRIES -> withdrawalSent[n] = false;
			if
			:: IN_TERM(n) -> append(0);
				if :: n > withdrawn -> withdrawn = n :: else fi;
				if :: n == id && stage == withdrawing -> promiseAt = last :: else fi
			:: else
			fi
		:: commit < last -> commit++; commands = commands + (idAt[commit] != 0)
		:: term < TERMS -> elect()

		/* The origin's replica. */
		:: applied < commit -> applied++;
			if :: idAt[applied] == id && stage != proposing -> found = applied :: else fi
#ifdef REMOTE
		:: applied < commit -> applied = commit;
#ifndef BUG_SNAPSHOT_IGNORED
			resultsFrom = commit
#endif
		:: resultsFrom < applied -> resultsFrom++;
			if :: found <= resultsFrom -> found = 0 :: else fi
		:: stage == catchingUp || stage == withdrawing ->
			applied = 0; resultsFrom = 0; found = 0; promised = false; promiseAt = 0; catchUp()
#else
		:: applied < commit -> applied = commit; skipped = (stage != proposing)
#endif

		/* The origin's request. It may know only an earlier term. */
		:: stage == proposing && id < ATTEMPTS -> id++; stage = attempting; requestSent[id] = true;
#ifdef REMOTE
			if :: floor = commit :: commit > 0 -> floor = commit - 1 fi;
#endif
			if :: tagTerm[id] = term :: term > 1 -> tagTerm[id] = term - 1 fi
		:: stage == attempting && refused -> closeClaim(proposing)
		:: stage == attempting && refused -> closeClaim(failed)
		:: stage == attempting -> catchUp()
#ifndef REMOTE
		:: stage == attempting && found != 0 -> judge() /* request.handleEarlyAnswer */
#endif
#ifdef BUG_ANSWERS_UNCOMMITTED
		:: stage == attempting && idAt[last] == id -> found = last; judge()
#endif
		:: stage == catchingUp && applied >= readIndex -> judge()
		:: stage == withdrawing -> promiseAt = 0; catchUp()
		:: stage == withdrawing && promiseAt != 0 && promiseAt <= commit -> promised = true; promiseAt = 0;
#ifdef BUG_JUDGES_EARLY
			judge()
#else
			catchUp()
#endif
		:: true
		fi;
		n = 0;
		AtMostOnce = (commands <= 1);
		assert(AtMostOnce);
		TrueAnswer = TrueAnswer && (stage != failed || commands == 0);
		assert(TrueAnswer) }
	od
}
