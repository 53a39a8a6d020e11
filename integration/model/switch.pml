/*
 * The switch of a keyspace from its source (server/link, server/link/DESIGN.md#following-a-source).
 *
 * Each leader makes one attempt, whose id is its term. It may crash at any step, or be deposed and run on without knowing. Its
 * proposals and its alarm arrive at any later time or never, and it may stop waiting for them. A forgotten client writes to the source
 * whenever that obeys no alarm. As etcd 3.4 and 3.5 do, the source begins to obey with its first alarm, and a change of NOSPACE ends that
 * although the alarms stay listed. Raft is assumed on both sides, so the link and the source are one variable each.
 *
 *   OneWriter    once the keyspace takes writes, the source takes none
 *   NothingLost  once the keyspace takes writes, it has every revision of the source
 *   FencedAgain  when nothing is left to do after a switch, the source takes no writes
 *   SomeWriter   when nothing is left to do, one side takes writes. Every run ends, so this stands for liveness.
 *
 * scripts/model.sh runs it, and with --bite breaks one rule at a time (the BUG_ switches). One limit must be found:
 *
 *   LIMIT_DISARM  somebody else lifts the fence after the last check. The source takes writes until the leader has raised it again.
 *
 * With EARLY_DISARM somebody does so before that check, and all properties hold. With LATE_DISARM somebody does so after the switch, and
 * FencedAgain holds.
 */

#ifndef ATTEMPTS
#define ATTEMPTS 2
#endif
#define WRITES 2

#define HOLDS(property, condition) property = (condition); assert(property)
#define BIT(a) (1 << (a))
#ifdef BUG_ONE_ID
#define ALARM(a) 1
#else
#define ALARM(a) BIT(a)
#endif

bool OneWriter = true, NothingLost = true, FencedAgain = true, SomeWriter = true;

mtype = { following, switching, switched };
mtype state = following;
byte attempt, term;
byte source, copy;    /* the revisions of the two sides */
byte final[ATTEMPTS]; /* the revision that an attempt has read under its fence */

/* Sets of attempts. */
byte alarms;                  /* standing at the source */
byte unlifted;                /* aborted, according to the keyspace's log */
byte begins, raises, commits; /* requests that are on their way */
byte driven;                  /* their leader is still at work */
byte checked;                 /* past the last check */

bool obeyed;   /* the source refuses writes */
bool breached; /* LATE_DISARM has happened */

#define RAISE(set) obeyed = obeyed || !alarms; alarms = alarms | (set)
#define LIFT(set) alarms = alarms & ~(set); obeyed = obeyed && alarms
/* Somebody else disarms the source, or NOSPACE changes. */
#define BREACH obeyed = false; if :: alarms = 0 :: skip fi

#define CURRENT (state == switching && attempt == me)

inline abort() {
	if
	:: CURRENT -> state = following; unlifted = unlifted | BIT(me)
	:: state == following -> unlifted = unlifted | BIT(me)
	:: else
	fi
}

/* A step of a leader happens when its condition holds. Until then the leader may give up, or crash. */
#define STEP(condition, effect) if :: d_step { condition -> effect } :: goto failed :: goto gone fi

active [ATTEMPTS] proctype leader() {
	byte me = _pid;
	bool proposed;
end:	atomic { term == me && state == following -> driven = driven | BIT(me); begins = begins | BIT(me) };
#ifdef BUG_READ_FIRST
	STEP(CURRENT, final[me] = source; raises = raises | BIT(me));
	STEP(alarms & ALARM(me), skip);
#else
	STEP(CURRENT, raises = raises | BIT(me));
	STEP(alarms & ALARM(me), final[me] = source);
#endif
#ifdef BUG_TRUST_LIST
	STEP(alarms & ALARM(me), checked = checked | BIT(me));
#elif !defined(BUG_NO_RECHECK)
	STEP((alarms & ALARM(me)) && obeyed, checked = checked | BIT(me));
#endif
	STEP(true, commits = commits | BIT(me); proposed = true);
failed:
	if
	:: d_step { abort() }
	:: skip /* there is no quorum */
	fi;
	if
	:: (unlifted & BIT(me)) || !proposed -> d_step { LIFT(ALARM(me)) }
#ifdef BUG_DISARM_UNKNOWN
	:: state != switched -> d_step { LIFT(ALARM(me)) }
#endif
	:: skip
	fi;
gone:	atomic { driven = driven & ~BIT(me); proposed = false };
}

#ifdef BUG_ANY_ATTEMPT
#define MAY_COMMIT (state == switching && copy == final[me])
#elif defined(BUG_NO_DRAIN)
#define MAY_COMMIT CURRENT
#else
#define MAY_COMMIT (CURRENT && copy == final[me])
#endif

/* The requests of an attempt arrive, or are lost. */
active [ATTEMPTS] proctype network() {
	byte me = _pid - ATTEMPTS;
end:	do
	:: d_step { (begins & BIT(me)) && state == following && !(unlifted & BIT(me)) -> begins = begins & ~BIT(me); state = switching; attempt = me }
	:: d_step { raises & BIT(me) -> raises = raises & ~BIT(me); RAISE(ALARM(me)) }
	:: d_step { (commits & BIT(me)) && MAY_COMMIT -> commits = commits & ~BIT(me); state = switched }
	:: d_step { begins & BIT(me) -> begins = begins & ~BIT(me) }
	:: d_step { raises & BIT(me) -> raises = raises & ~BIT(me) }
	:: d_step { commits & BIT(me) -> commits = commits & ~BIT(me) }
	od
}

/* What any leader does about an attempt that it does not drive. It may be deposed between seeing an alarm and lifting it. */
active [ATTEMPTS] proctype keeper() {
	byte me = _pid - 2 * ATTEMPTS;
end:	do
#ifndef BUG_NO_ABORT
	:: d_step { CURRENT && (term != me || !(driven & BIT(me))) -> abort() }
#endif
	:: (unlifted & BIT(me)) && (alarms & ALARM(me)) && state != switched ->
		d_step { LIFT(ALARM(me)) };
		unlifted = unlifted & ~BIT(me)
#ifdef BUG_FORGET_UNSEEN
	:: d_step { (unlifted & BIT(me)) && !(alarms & ALARM(me)) -> unlifted = unlifted & ~BIT(me) }
#endif
	od
}

#ifdef LATE_DISARM
/* After the switch, the leader tries the fence. If that does not hold, it lifts all its alarms and raises one again. */
active proctype watcher() {
end:	do
#ifdef BUG_RAISE_ONLY
	:: d_step { state == switched && !(alarms & ALARM(attempt)) -> RAISE(ALARM(attempt)) }
#else
	:: state == switched && !obeyed ->
		d_step { LIFT(unlifted | ALARM(attempt)) };
		d_step { RAISE(ALARM(attempt)) }
#endif
	od
}
#endif

active proctype world() {
	do
	:: d_step { term < ATTEMPTS -> term++ }
	:: d_step { !obeyed && source < WRITES && state != switched -> source++ }
	:: d_step { copy < source && state != switched -> copy++ }
#ifdef LIMIT_DISARM
	:: atomic { obeyed -> BREACH }
#elif defined(EARLY_DISARM)
	:: atomic { obeyed && !checked && !commits && state != switched -> BREACH }
#elif defined(LATE_DISARM)
	:: atomic { state == switched && !breached -> breached = true; BREACH }
#endif
	:: d_step { state == switched && !breached && (!obeyed || copy != source) -> HOLDS(OneWriter, obeyed); HOLDS(NothingLost, copy == source) }
	:: timeout ->
		HOLDS(FencedAgain, state != switched || obeyed);
		HOLDS(SomeWriter, state == switched || (state == following && !alarms));
		break
	od
}
