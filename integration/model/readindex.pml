/*
 * A read at a follower (raft/read.go; raft/DESIGN.md#follower-reads).
 *
 * Node 0 leads term 1 and never hears that another node has won a later term and committed a write. A read then begins at any other
 * node. The leader counts itself, the asker if its request says so, and those that answer a round.
 *
 *   NoStaleRead  that read is never confirmed
 *
 * Anybody may stand still at any moment, and a request may arrive at any later time, or twice. One earlier request, sent before the
 * election, may still be in the network. Node 1 may lose its disk, and is then rebuilt without its term. An asker may be of version 0.4,
 * which never says that it counts. Logs are left out, which lets anybody win. Each of these groups is searched:
 *
 *   three    voters 0, 1, 2 and learner 3
 *   five     voters 0 to 4
 *   joint    the leader goes from 0, 1, 2 to 0, 3, 4; the rival knows of that or not, or has left the joint configuration
 *   rescued  voters 0, 1, 2; the leader's rescue has the survivors 0, 1, 3, and the rival's has any of these
 *
 * The BUG_ switches break one rule each, for scripts/model.sh --bite.
 */

#define N 5
#define BIT(n) (1 << (n))
#define HAS(set, n) ((set) >> (n) & 1)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3) + HAS(set, 4))
#define MAJORITY(of, set) (2 * COUNT((of) & (set)) > COUNT(of))
#define OLD 7        /* nodes 0, 1, 2 */
#define NEW 25       /* nodes 0, 3, 4 */
#define SURVIVORS 11 /* nodes 0, 1, 3 */
#define ALL 31

mtype = { three, five, joint, rescued };
mtype group;

byte later;     /* the nodes whose disks hold the rival's term; sets are bits */
byte votes;     /* those that have voted for the rival */
bool written;   /* the rival has committed a write */
bool rebuilt;   /* node 1 has lost its disk, and no leader has shown that it knows (raft/rebuilt.go) */
byte earlier;   /* the sender of a request from before the election, 0 for none */
byte asker;     /* the node that has sent a request of term 1 for the read, 0 for none yet */
bool counts;    /* wire.Message.SenderCounts */
bool arrived;
byte confirmed; /* whom the leader counts for the read */

bool NoStaleRead = true;

#define ELECTS(set) (group == three && MAJORITY(OLD, set) || group == five && MAJORITY(ALL, set) || \
	group == joint && (MAJORITY(OLD, set) || MAJORITY(NEW, set)) || group == rescued && ((set) & SURVIVORS) != 0)

/* Core.quorumValue at node 0. */
#ifdef BUG_LEARNER_COUNTS
#define OF_THREE(set) (COUNT(set) >= 2)
#else
#define OF_THREE(set) MAJORITY(OLD, set)
#endif
#ifdef BUG_ONE_HALF
#define OF_JOINT(set) MAJORITY(NEW, set)
#else
#define OF_JOINT(set) (MAJORITY(OLD, set) && MAJORITY(NEW, set))
#endif
#ifdef BUG_RESCUE_BY_MAJORITY
#define OF_RESCUED(set) MAJORITY(OLD, set)
#else
#define OF_RESCUED(set) (((set) & SURVIVORS) == SURVIVORS)
#endif
#define QUORUM(set) (group == three && OF_THREE(set) || group == five && MAJORITY(ALL, set) || \
	group == joint && OF_JOINT(set) || group == rescued && OF_RESCUED(set))

#define FOLLOWS(n) (!HAS(later, n))     /* it takes node 0 for the leader */
#define HELPS(n) ((n) != 1 || !rebuilt) /* Core.mayHelpLeader */
#ifdef BUG_REBUILT_COUNTS
#define SAYS_IT_COUNTS(n) true
#else
#define SAYS_IT_COUNTS(n) HELPS(n)
#endif

inline count(n) {
	confirmed = confirmed | BIT(n);
	NoStaleRead = !QUORUM(confirmed);
	assert(NoStaleRead)
}

active proctype world() {
	byte n;
	if :: group = three :: group = five :: group = joint :: group = rescued fi;
	select(earlier : 0 .. N - 1);
	do
	:: atomic { select(n : 1 .. N - 1);
		if
		:: !written && HELPS(n) -> later = later | BIT(n); votes = votes | BIT(n)
		:: !written && ELECTS(votes) -> written = true; votes = 0
		:: !rebuilt -> rebuilt = true; later = later & ~BIT(1)
		:: written && asker == 0 && FOLLOWS(n) -> asker = n; counts = SAYS_IT_COUNTS(n)
		:: written && asker == 0 && FOLLOWS(n) -> asker = n /* version 0.4 */
#ifdef BUG_JOINS_SENT_REQUEST
		:: written && asker == 0 && n == earlier -> asker = n; counts = true
#endif
		:: asker != 0 -> arrived = true; count(0); if :: counts -> count(asker) :: else fi
		:: arrived && FOLLOWS(n) && HELPS(n) -> count(n) /* it answers the round */
#ifdef BUG_COUNTS_FOR_OTHERS
		:: arrived && n == earlier -> count(n)
#endif
		:: true
		fi;
		n = 0 }
	od
}
