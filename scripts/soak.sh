#!/usr/bin/env bash
# Shares a time among all the searches for unknown faults, with fresh seeds. It stops at the first failure, and prints the command that repeats it.
#   scripts/soak.sh DURATION [SEARCH...]
#     DURATION  such as 30s, 90m or 8h. Compiling does not count, except that of chaos's nodes, each search runs at least one batch, and the last batch is finished
#     SEARCH    schedules, comparison, simulator, crossings, races, accidents, fuzzing or chaos; the default is all of them
# Chaos needs root, and an otherwise idle machine. SOAK_SEED names the first seed, and SOAK_JOBS how many processes search at once.
# shellcheck disable=SC2317 # the functions of the searches are called by name
set -euo pipefail
cd "$(dirname "$0")/.."
usage() { sed -n '2,6s/^# //p' scripts/soak.sh; }

searches=(schedules comparison simulator crossings races accidents fuzzing chaos)
# Each search has its share of the time in percent, the unit of its count, and the size of its first batch. A batch doubles until it takes
# batch_seconds, so that short runs end in time and long ones spend little on starting. Chaos has a size of its own, below.
declare -A share=([schedules]=10 [comparison]=8 [simulator]=15 [crossings]=20 [races]=4 [accidents]=8 [fuzzing]=15 [chaos]=20)
declare -A unit=([schedules]=schedules [comparison]=schedules [simulator]=seeds [crossings]=seeds [races]=seeds [accidents]=seeds [fuzzing]=inputs [chaos]='seconds of faults')
declare -A batch=([schedules]=50 [comparison]=50 [simulator]=1 [crossings]=1 [races]=1 [accidents]=1 [fuzzing]=1000 [chaos]=60)
declare -A batch_seconds=([fuzzing]=480 [chaos]=0)
declare -A used count

case "${1:-}" in --help | -h) usage; exit ;; esac
[[ ${1:-} =~ ^([0-9]{1,6})([smh])$ ]] || { echo "give a duration first, such as 90m" >&2; usage >&2; exit 2; }
declare -A seconds_in=([s]=1 [m]=60 [h]=3600)
duration=$((10#${BASH_REMATCH[1]} * seconds_in[${BASH_REMATCH[2]}]))
shift
for search; do
	[[ " ${searches[*]} " == *" $search "* ]] || { echo "no search is called $search; there are: ${searches[*]}" >&2; exit 2; }
done
[ $# = 0 ] || mapfile -t searches < <(printf '%s\n' "$@" | awk '!seen[$0]++')
if [[ " ${searches[*]} " == *" chaos "* && $(id -u) != 0 ]]; then
	echo "chaos needs root: run this with sudo, or name the other searches" >&2
	exit 2
fi

# Only a long run of chaos reaches its outages and its large keyspace. So one batch is its whole share, from one minute up to ten.
shares=0
for search in "${searches[@]}"; do shares=$((shares + share[$search])); done
chaos_seconds=$((duration * share[chaos] / shares))
batch[chaos]=$((chaos_seconds < 60 ? 60 : chaos_seconds > 600 ? 600 : chaos_seconds))

jobs=${SOAK_JOBS:-$(getconf _NPROCESSORS_ONLN)}
seed=${SOAK_SEED:-$(($(od -An -N4 -tu4 /dev/urandom) * 1000 + 1))}
[[ $jobs =~ ^[1-9][0-9]*$ && $seed =~ ^[1-9][0-9]{0,17}$ ]] || { echo "SOAK_JOBS and SOAK_SEED must be positive numbers" >&2; exit 2; }
first_seed=$seed
work=$(mktemp -d -t flotilla-soak-XXXXXX)
running=()

# report WORD prints what the finished batches have passed.
report() {
	local search
	printf '\n%s: no fault was found in %d s, with %d processes and the seeds from %d on.\n\n' "$1" "$SECONDS" "$jobs" "$first_seed"
	printf '| search | passed | seconds |\n|---|--:|--:|\n'
	for search in "${searches[@]}"; do
		printf '| %s | %d %s | %d |\n' "$search" "${count[$search]:-0}" "${unit[$search]}" "${used[$search]:-0}"
	done
}

# finish ends the batches that still run. Each is a process group of its own.
finish() {
	for pid in "${running[@]}"; do kill -TERM -- "-$pid" 2>/dev/null || true; done
	wait
	rm -rf "$work"/*.bin "$work/corpus"
	rmdir "$work" 2>/dev/null || true # it keeps the output of a batch that has failed
}
trap finish EXIT
trap 'rm -f "$work"/*.log; report Interrupted; exit 130' HUP INT TERM

build() {
	case $1 in
	schedules) go test -c -tags invariants -o "$work/$1.bin" ./raft/rafttest/script ;;
	comparison) go build -C raft/rafttest/diff -o "$work/$1.bin" . ;;
	simulator) go build -tags invariants -o "$work/$1.bin" ./integration/hostsim/cmd/sim ;;
	crossings | races | accidents) go test -c -tags integration -o "$work/$1.bin" ./integration/crossings ;;
	fuzzing) FUZZTIME=1x scripts/fuzz.sh >"$work/fuzz.bin" 2>&1 || { cat "$work/fuzz.bin"; exit 1; } ;;
	chaos) scripts/chaos.sh --help >"$work/chaos.bin" 2>&1 || { cat "$work/chaos.bin"; exit 1; } ;;
	esac
}

# describe SEARCH SEED SIZE sets program to what runs one batch, and repetition to the same for a user.
describe() {
	local flags
	case $1 in
	schedules)
		flags=(-seed "$2" -schedules "$3")
		program=("$work/$1.bin" -test.run '^TestRandomSchedules$' "${flags[@]}")
		repetition="go test -tags invariants ./raft/rafttest/script -run RandomSchedules ${flags[*]}"
		;;
	comparison)
		flags=(-seed "$2" -schedules "$3")
		program=("$work/$1.bin" "${flags[@]}")
		repetition="go run -C raft/rafttest/diff . ${flags[*]}"
		;;
	simulator)
		flags=(-first "$2" -seeds "$3")
		program=("$work/$1.bin" "${flags[@]}")
		repetition="go run -tags invariants ./integration/hostsim/cmd/sim ${flags[*]}"
		;;
	crossings | races | accidents)
		flags=(-crossing-seed "$2" -crossing-seeds "$3")
		program=(env -C integration/crossings "$work/$1.bin" -test.timeout 30m -test.run "^Test${1^}\$" "${flags[@]}")
		repetition="go test -tags integration ./integration/crossings -run 'Test${1^}\$' ${flags[*]}"
		;;
	fuzzing)
		program=(env "FUZZTIME=$3x" "FUZZ_CORPUS=$work/corpus" scripts/fuzz.sh)
		repetition="go test on the package that the output names, where the failing input now lies in testdata/fuzz"
		;;
	chaos)
		# The upgrade needs a released version, and scripts/upgrade.sh covers it. Groups have three and five voters in turn.
		program=(scripts/chaos.sh --time "$3s" --nodes 5 --replication $(((first_seed / 1000 + count[chaos] / $3) % 2 ? 5 : 3)) --faults "all,-upgrade" --seed "$2")
		repetition="sudo ${program[*]}"
		;;
	esac
}

# run_batch SEARCH runs the next batch of a search, and ends the script if it fails. Fuzzing and chaos use all cores by themselves.
run_batch() {
	local search=$1 size=${batch[$1]} began=$SECONDS processes=$jobs repetitions=() i
	[[ $search != fuzzing && $search != chaos ]] || processes=1
	set -m
	for ((i = 0; i < processes; i++)); do
		describe "$search" "$seed" "$size"
		# No batch is meant to take a third of this time. One that hangs is a failure, and SIGQUIT makes it print where.
		timeout --foreground --signal QUIT --kill-after 10s 1h "${program[@]}" >"$work/$i.log" 2>&1 </dev/null &
		running+=($!)
		repetitions+=("$repetition")
		seed=$((seed + size))
	done
	set +m

	for ((i = 0; i < processes; i++)); do
		if ! wait "${running[i]}"; then
			tail -n 200 "$work/$i.log" | cut -c1-1000
			printf '\nThe search %s has failed. Its output is in %s.\nRepeat it: %s\n' "$search" "$work/$i.log" "${repetitions[i]}"
			exit 1
		fi
		# Chaos passes without the faults that this machine cannot make, and the table must not claim those.
		if grep '^LEFT OUT' "$work/$i.log"; then
			rm "$work"/*.log
			report Stopped
			printf '\nThis machine cannot make all faults of chaos. Provide what is named above, or name only the other searches.\n'
			exit 2
		fi
	done
	running=()

	local amount=$((processes * size)) took=$((SECONDS - began))
	[ "$search" != fuzzing ] || amount=$((size * $(grep -c '^Fuzz' "$work/0.log")))
	rm "$work"/*.log
	count[$search]=$((count[$search] + amount))
	used[$search]=$((used[$search] + (took > 0 ? took : 1)))
	printf '%6d s  %-10s %s %s\n' "$SECONDS" "$search" "${count[$search]}" "${unit[$search]}"
	if ((2 * took <= ${batch_seconds[$search]:-60} && 20 * took <= duration)); then batch[$search]=$((2 * size)); fi
}

# most_behind prints the search that has had the least of its share.
most_behind() {
	local search best=${searches[0]}
	for search in "${searches[@]}"; do
		if ((used[$search] * share[$best] < used[$best] * share[$search])); then best=$search; fi
	done
	echo "$best"
}

for search in "${searches[@]}"; do
	echo "compiling $search"
	build "$search"
	used[$search]=0 count[$search]=0
done

SECONDS=0
for search in "${searches[@]}"; do run_batch "$search"; done
while ((SECONDS < duration)); do run_batch "$(most_behind)"; done

report Done
