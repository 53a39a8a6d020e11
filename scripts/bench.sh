#!/usr/bin/env bash
# Compares the Go benchmarks of the working tree with those of an older commit: alternating runs, then benchstat.
#   scripts/bench.sh [REF]
#     REF        the commit to compare with (default HEAD)
#     PACKAGE=   the package (default raft/multiraft)
#     BENCH=     its benchmarks (default those of proposals and queries)
#     RUNS=      runs of each side (default 10)
#     BENCHTIME= length of one benchmark (default 300ms)
# To compare flotilla with other systems, see docs/reference/performance.md.
set -euo pipefail
cd "$(dirname "$0")/.."
ref=${1:-HEAD} package=${PACKAGE:-raft/multiraft} runs=${RUNS:-10}
bench=${BENCH:-'^BenchmarkQuery$|^BenchmarkPropose$/^groups=(1|64)$/^clients=(1|1024)$'}
usage() { sed -n '2,9p' scripts/bench.sh | sed 's/^# \{0,1\}//'; }
case "$ref" in --help | -h) usage; exit ;; -*) usage >&2; exit 2 ;; esac
[[ $# -le 1 && $runs =~ ^[1-9][0-9]*$ ]] || { usage >&2; exit 2; }
git cat-file -e "$ref^{commit}" 2>/dev/null || { echo "no commit $ref here; in a shallow clone, run: git fetch --unshallow" >&2; exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/old"
git archive "$ref" | tar -x -C "$work/old"
ln -s "$PWD" "$work/new"

go build -C scripts/tools -o "$work/benchstat" golang.org/x/perf/cmd/benchstat
for side in old new; do
	go test -C "$work/$side" -tags integration -c -o "$work/$side.test" "./$package"
done

sides=(old new)
for run in $(seq "$runs"); do
	echo "run $run of $runs" >&2
	for side in "${sides[@]}"; do
		(cd "$work/$side/$package" && "$work/$side.test" -test.run '^$' -test.bench "$bench" -test.benchtime "${BENCHTIME:-300ms}") \
			>>"$work/$side.txt" || { tail -n 30 "$work/$side.txt" >&2; exit 1; }
		grep -q '^Benchmark' "$work/$side.txt" || { echo "no benchmark of the $side $package matches $bench" >&2; exit 1; }
	done
	sides=("${sides[1]}" "${sides[0]}")
done
"$work/benchstat" "$ref=$work/old.txt" "working tree=$work/new.txt"
