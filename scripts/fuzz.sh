#!/usr/bin/env bash
# Runs every fuzz target of the module, one after another. FUZZTIME is the number of new inputs for each (default 10000x), or a duration.
#   FUZZTIME=100000x scripts/fuzz.sh [FOLDER...]
# FUZZ_CORPUS names a folder in which the inputs that reach new code are kept, so that the next run goes on from them.
# A number does the same work on a busy machine.
set -euo pipefail
cd "$(dirname "$0")/.."
fuzztime=${FUZZTIME:-10000x}
[ $# -gt 0 ] || set -- .
usage() { sed -n '2,5p' scripts/fuzz.sh | sed 's/^# \{0,1\}//'; }
case "$1" in --help | -h) usage; exit ;; -*) usage >&2; exit 2 ;; esac
work=$(mktemp -d)
said=$work/said
trap 'rm -rf "$work"' EXIT

# A target is a package's directory, a blank and a name.
mapfile -t targets < <(grep -rHoE '^func Fuzz\w+' --include='*_test.go' "${@/#/./}" | sed -E 's|^(\./)+|./|; s|/[^/]*:func||' | sort -u)
[ "${#targets[@]}" -gt 0 ] || { echo "no fuzz target found under $*" >&2; exit 1; }

# Each package is linked once. Only this module is instrumented: with -fuzz, go would compile every dependency again.
go test -c -o "$work/" -gcflags='flotilla/...=-d=libfuzzer' -ldflags=-s "${targets[@]% *}"

# Each run first repeats its corpus. So that a number of inputs always costs the same, by default only a run by duration keeps one.
corpus=${XDG_CACHE_HOME:-${HOME:-/tmp}/.cache}/flotilla-fuzz
[[ $fuzztime != *x ]] || corpus=$work/corpus
corpus=${FUZZ_CORPUS:-$corpus}
[[ $corpus == /* ]] || corpus=$OLDPWD/$corpus

fuzz() { # fuzz NAME PACKAGE TIME
	(cd "$2" && "$work/$(basename "flotilla${2#.}").test" -test.paniconexit0 -test.run='^$' -test.fuzz="^$1\$" -test.fuzztime="$3" \
		-test.fuzzminimizetime=20x -test.fuzzcachedir="$corpus/$2") >"$said" 2>&1 || { cat "$said"; exit 1; }
}

for target in "${targets[@]}"; do
	pkg=${target% *} name=${target#* } limit=$fuzztime
	if [[ $fuzztime == *x ]]; then # the seeds count too, and some targets have hundreds
		fuzz "$name" "$pkg" 1x
		seeds=$(sed -n 's|.*baseline coverage: 0/\([0-9]*\) .*|\1|p' "$said" | sed -n 1p)
		limit=$((${fuzztime%x} + ${seeds:-0}))x
	fi
	TIMEFORMAT=$(printf '%-32s %-36s %%1R s wall, %%1U s user' "$name" "$pkg")
	time fuzz "$name" "$pkg" "$limit"
done
echo "${#targets[@]} fuzz targets, $fuzztime each: no failure"
