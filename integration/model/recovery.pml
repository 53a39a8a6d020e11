/*
 * The fence during a recovery of group 0 (internal/host/recovery, catalog.Recover, internal/host/recovery/DESIGN.md#recovering-group-0).
 *
 * A lost majority goes on alone, and each of its entries raises the epoch. Three survivors hear it at any time until they have shut
 * it out, and restart at any time. Once all have shut it out, the furthest commits the recovery, which leaps over the lost epochs.
 * The election and the commit by all survivors are assumed: integration/hostsim runs those.
 *
 * Properties, under the names that integration/fencemodel uses for the same ones checked on the real code:
 *
 *   OneHistory     no survivor ever applies an entry that the recovery has not kept, so no epoch is taken back
 *   LostAreStale   every epoch of the lost nodes is below the recovered one
 *   Administrable  no survivor has observed an epoch above the recovered one
 *
 * scripts/model.sh runs it, and with --bite breaks one rule at a time (the BUG_ switches). One limit must be found:
 *
 *   LIMIT_LEAP     lost nodes that hold more elections than the leap reach the recovered epoch
 *
 * With ONLY_SHUT_OUT the other two properties hold even then, because the lost nodes are refused by their ids.
 */

#define N 3
#define LOST 3 /* elections among the lost nodes */
#ifdef LIMIT_LEAP
#define LEAP 1
#else
#define LEAP 4
#endif

#define HOLDS(property, condition) property = (condition); assert(property)
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define MOST(a) MAX(a[0], MAX(a[1], a[2]))

bool OneHistory = true, LostAreStale = true, Administrable = true;

byte lost;      /* the epoch of the lost nodes */
byte kept;      /* the last of their epochs that the recovery keeps */
byte recovered; /* the epoch after the recovery, 0 before it */
byte taken[N];  /* the last of their epochs that a survivor has applied */
byte applied[N], observed[N];
bool shut[N];

#ifdef BUG_MAJORITY_SHUTS_OUT
#define ALL_SHUT (shut[0] + shut[1] + shut[2] >= 2)
#else
#define ALL_SHUT (shut[0] && shut[1] && shut[2])
#endif

#ifdef BUG_ANY_SURVIVOR
#define FURTHEST true
#else
#define FURTHEST (applied[_pid] == MOST(applied))
#endif

active [N] proctype survivor() {
	do
	:: d_step { !shut[_pid] && lost >= applied[_pid] -> observed[_pid] = MAX(observed[_pid], lost) }
	:: d_step { !shut[_pid] && observed[_pid] > applied[_pid] -> applied[_pid]++; taken[_pid] = applied[_pid] }
	:: shut[_pid] = true
	:: d_step { /* a restart */
		observed[_pid] = applied[_pid];
#ifdef BUG_FORGETFUL
		shut[_pid] = false
#endif
	}
	:: d_step {
		!recovered && ALL_SHUT && FURTHEST ->
		kept = applied[_pid];
		recovered = MOST(observed) + 1;
#ifdef BUG_OBSERVED_IGNORED
		recovered = 0;
#endif
		recovered = MAX(recovered, kept + LEAP)
	}
	:: d_step { recovered > applied[_pid] -> applied[_pid] = recovered; observed[_pid] = MAX(observed[_pid], recovered) }
	od
}

active proctype world() {
	do
	:: d_step { lost < LOST -> lost++ }
	:: d_step {
		recovered ->
		HOLDS(OneHistory, MOST(taken) <= kept);
#ifndef ONLY_SHUT_OUT
		HOLDS(LostAreStale, lost < recovered);
#endif
		HOLDS(Administrable, MOST(observed) <= recovered)
	}
	od
}
