#!/usr/bin/env bash
# model.sh checks the specifications of integration/model with spin: every state of small worlds, safety and liveness. It demands
# also that each known limit is found. With --bite it breaks one rule at a time, and each must be found by the property it belongs to.
#
#   scripts/model.sh [MODEL...]          what holds, and the limits; of all models, unless some are named, such as fence
#   scripts/model.sh --bite [MODEL...]   the broken rules
#   scripts/model.sh --ready             whether spin and gcc are here, or could be installed
#
# Needs spin and gcc; as root on Debian it installs what is missing. A run that found something it should not have found
# leaves a trail: the commands to read it are printed.
set -euo pipefail
cd "$(dirname "$0")/../integration/model"

mode=${1:-}
usage() { sed -n '2,10s/^# \{0,1\}//p' ../../scripts/model.sh; }
case "$mode" in --bite | --ready) shift ;; --help | -h) usage; exit ;; esac
for model; do [ -f "$model.pml" ] || { usage >&2; exit 2; }; done
chosen=$*
if ! { command -v spin && command -v gcc; } >/dev/null; then
	{ apt-get update -qq && apt-get install -qq -y --no-install-recommends spin gcc libc6-dev; } >/dev/null
fi
[ "$mode" != --ready ] || exit 0
work=$(mktemp -d)
trap '[ -n "${keep:-}" ] || rm -rf "$work"' EXIT
models=$PWD
failed=0

# run SPEC WANT SWITCHES...: WANT is PASS, or the property that must be found broken. A property called after -N is one
# of liveness: it is looked for in fair runs only.
run() {
	local spec=$1 want=$2 switches=() build=(-DSAFETY -DNOCLAIM) check=() out states got
	[[ -z $chosen || " $chosen " == *" $spec "* ]] || return 0
	shift 2
	while [ $# -gt 0 ]; do
		case "$1" in
		-N) build=(-DNFAIR=4) check=(-a -f -N "$2") switches+=(-DLIVENESS); shift ;;
		*) switches+=("-D$1") ;;
		esac
		shift
	done
	cd "$work"
	spin "${switches[@]}" -a "$models/$spec.pml" >/dev/null
	local optimize=-O1
	[ "$want" = PASS ] || [ "$spec" = anew ] || optimize=-O0 # these searches end sooner than an optimizing compiler
	case "$spec" in recovery | inplace | outcome | readindex | switch) optimize=-O0 ;; esac
	gcc -w $optimize "${build[@]}" -DMEMLIM=2048 -o pan pan.c
	out=$(./pan -m100000 "${check[@]}" || true)
	states=$(sed -n 's/^ *\([0-9.e+]*\) states, stored.*/\1/p' <<<"$out")
	case "$out" in
	*"search depth too small"* | *"out of memory"* | *"Search not completed"*"errors: 0"*) got="an incomplete search" ;;
	*"assertion violated"*) got=$(sed -n 's/.*assertion violated \([A-Za-z]*\).*/\1/p' <<<"$out") ;;
	*"acceptance cycle (at"*) got=${check[3]} ;;
	*"errors: 0"*) got=PASS ;;
	*) got="no answer" ;;
	esac
	local what="${check[3]:-safety} ${switches[*]#-D}"
	if [ "$got" = "$want" ]; then
		[ "$want" = PASS ] && printf 'PASS   %-10s %-52s %9s states\n' "$spec" "$what" "$states" ||
			printf 'FOUND  %-10s %-52s %9s states: %s\n' "$spec" "$what" "$states" "$got"
		return
	fi
	printf 'FAIL   %-10s %-52s want %s, got %s\n' "$spec" "$what" "$want" "$got"
	printf '       cd %s && spin %s -a %s/%s.pml && spin %s -t -p %s/%s.pml\n' "$work" "${switches[*]}" "$models" "$spec" "${switches[*]}" "$models" "$spec"
	cp "$work/$spec.pml.trail" "$models" 2>/dev/null || true
	keep=1 failed=1
}

if [ "$mode" = --bite ]; then
	run fence NothingStale BUG_NO_REFUSAL
	run fence RisesByOne BUG_TWICE_PER_TERM
	run fence RisesByOne BUG_ANY_TERM
	run fence SavedTogether BUG_APART
	run fence NeverFalls BUG_FENCE_FIRST
	run fence NoStaleAuthority BUG_AUTHORITY_BY_OBSERVED
	run fence HealsInOneRoundTrip BUG_SILENT_REFUSAL
	run fence HealsInOneRoundTrip LIAR BUG_REFUSE_BY_OBSERVED ENTRIES=2
	run fence HealsInOneRoundTrip LIAR BUG_NO_LEAD ENTRIES=2
	run fence CatchesUp LIAR BUG_AUTHORITY_AGAINST_OBSERVED TERMS=1 ENTRIES=2 CRASHES=1 -N CatchesUp
	run recovery OneHistory BUG_FORGETFUL
	run recovery OneHistory BUG_MAJORITY_SHUTS_OUT
	run recovery OneHistory BUG_ANY_SURVIVOR
	run recovery Administrable LIMIT_LEAP ONLY_SHUT_OUT BUG_OBSERVED_IGNORED
	run inplace OneContent BUG_NO_BUMP ANY_ORDER
	run inplace OneContent BUG_RESTORE_NO_BUMP ANY_ORDER
	run inplace OneContent BUG_BUMP_SETS
	run inplace BumpFirst BUG_BUMP_PROPOSED
	run inplace NothingLost BUG_ONE_SHUTS_OUT
	run inplace NothingLost BUG_FORGETFUL
	run inplace NothingLost BUG_ANY_SURVIVOR
	run inplace NothingLost BUG_BUCKET_IGNORED
	run inplace NothingLost BUG_BUCKET_PREFERRED
	run inplace NothingLost LIMIT_DEPOSED ANY_CONTENT BUG_INDEX_ONLY
	run generation OneLeaderPerTerm BUG_NOT_COMPARED
	run generation OneLeaderPerTerm BUG_FORGOTTEN
	run generation OneLeaderPerTerm BUG_LOG_LOST
	run generation OneLeaderPerTerm MEET BUG_NOT_COMPARED TERMS=2 ENTRIES=1 WIPES=2
	run anew Agreement BUG_FOLLOW
	run anew NoStaleRead BUG_FOLLOW ONLY_READS ENTRIES=5
	run anew OneLeaderPerTerm BUG_ELECT
	run anew OneLeaderPerTerm BUG_STAND
	run readindex NoStaleRead BUG_REBUILT_COUNTS
	run readindex NoStaleRead BUG_LEARNER_COUNTS
	run readindex NoStaleRead BUG_ONE_HALF
	run readindex NoStaleRead BUG_RESCUE_BY_MAJORITY
	run readindex NoStaleRead BUG_JOINS_SENT_REQUEST
	run readindex NoStaleRead BUG_COUNTS_FOR_OTHERS
	run offer NoStaleRead BUG_READ_OMITS_OFFER
	run offer NoStaleRead BUG_ROUND_SAYS_COMMIT
	run offer NothingLost BUG_OFFER_BEFORE_SYNC
	run offer Agreement BUG_OFFER_BEFORE_SYNC ONLY_AGREEMENT
	run offer NothingLost BUG_COMMIT_BEFORE_SYNC
	run offer NothingLost BUG_OLDER_TERM TERMS=3 NO_CRASHES
	run offer NothingLost BUG_ACROSS_CHANGE PROMOTE TERMS=1 NO_CRASHES
	run offer NothingLost BUG_ACROSS_CHANGE REPLACE TERMS=1 NO_CRASHES
	run offer NothingLost BUG_ANY_QUORUM PROMOTE TERMS=1 NO_CRASHES
	run offer NoStaleRead BUG_OFFER_TO_LEARNER PROMOTE TERMS=1 NO_CRASHES
	run offer NothingLost BUG_OFFER_OUTLIVES_TERM
	run offer NothingLost BUG_READ_INDEX_COMMITS
	run switch OneWriter BUG_ONE_ID
	run switch OneWriter BUG_DISARM_UNKNOWN
	run switch OneWriter BUG_ANY_ATTEMPT
	run switch OneWriter EARLY_DISARM BUG_NO_RECHECK
	run switch OneWriter EARLY_DISARM BUG_TRUST_LIST
	run switch FencedAgain LATE_DISARM BUG_RAISE_ONLY
	run switch NothingLost BUG_READ_FIRST
	run switch NothingLost BUG_NO_DRAIN
	run switch SomeWriter BUG_NO_ABORT
	run switch SomeWriter BUG_FORGET_UNSEEN
	run outcome AtMostOnce BUG_ANY_TERM
	run outcome AtMostOnce BUG_SNAPSHOT_IGNORED
	run outcome AtMostOnce BUG_NO_WITHDRAWAL
	run outcome TrueAnswer BUG_FORGETS_WITHDRAWAL
	run outcome AtMostOnce BUG_JUDGES_EARLY
	run outcome TrueAnswer BUG_ANSWERS_UNCOMMITTED
	run outcome AtMostOnce REMOTE BUG_INCOMPLETE_LIST
	run outcome AtMostOnce REMOTE BUG_SNAPSHOT_IGNORED
	run outcome AtMostOnce REMOTE BUG_NO_WITHDRAWAL
else
	run fence PASS
	run fence PASS LIAR ENTRIES=2 CRASHES=1
	run fence PASS ENTRIES=2 CRASHES=1 -N CatchesUp
	run fence PASS ENTRIES=2 CRASHES=1 -N Administrable
	run fence PASS LIAR TERMS=1 ENTRIES=2 CRASHES=1 -N CatchesUp
	run fence HealsInOneRoundTrip LIMIT_LAG ENTRIES=2
	run fence Administrable LIAR TERMS=1 ENTRIES=2 CRASHES=1 -N Administrable
	run recovery PASS
	run recovery PASS LIMIT_LEAP ONLY_SHUT_OUT
	run recovery LostAreStale LIMIT_LEAP
	run inplace PASS
	run inplace PASS LIMIT_DEPOSED ANY_CONTENT
	run inplace OneContent LIMIT_DEPOSED
	run inplace OneContent LIMIT_CLOCK
	run generation PASS
	run generation PASS REJOIN TERMS=2
	run generation PASS MEET TERMS=2 ENTRIES=1 WIPES=2
	run generation OneLeaderPerTerm LIMIT_EARLY
	run generation NothingLost LIMIT_EARLY ONLY_LOSS
	run generation NothingLost LIMIT_READY ONLY_LOSS TERMS=2 ENTRIES=3
	run generation NothingLost LIMIT_TWO ONLY_LOSS TERMS=2 ENTRIES=3 WIPES=2
	run generation OneLeaderPerTerm LIMIT_CLONE TERMS=2
	run anew PASS "ENTRIES=${ANEW_ENTRIES:-5}" # five million states; the gate takes 4
	run readindex PASS
	run offer PASS TERMS=3
	run offer PASS REMOVE
	run offer PASS PROMOTE TERMS=1
	run offer PASS PROMOTE NO_CRASHES
	run offer PASS REPLACE TERMS=1 ENTRIES=3 NO_CRASHES
	run offer PASS REPLACE NO_CRASHES
	run switch PASS EARLY_DISARM
	run switch PASS LATE_DISARM
	run switch OneWriter LIMIT_DISARM
	run outcome PASS
	run outcome PASS REMOTE ATTEMPTS=2
fi
[ "$failed" = 0 ] || exit 1
printf 'done in %ss\n' "$SECONDS"
