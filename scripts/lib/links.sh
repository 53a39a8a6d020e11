# shellcheck shell=bash
# The links of the manual, for package.sh and installed.sh to source.

# link_targets DIR prints where the relative links and images of the Markdown files below DIR lead, as paths from DIR.
# It skips code, in which brackets mean something else, and the licences of other projects.
# shellcheck disable=SC2016 # the dollars are awk's
link_targets() (
	cd "$1" || exit
	find . -path ./licenses -prune -o -name '*.md' -print0 | xargs -0 awk '
		FNR == 1 { code = 0; dir = FILENAME; sub(/[^\/]*$/, "", dir) }
		/^ *```/ { code = !code }
		!code {
			gsub(/`[^`]*`/, "")
			for (rest = $0; match(rest, /\]\([^) ]+/); rest = substr(rest, RSTART + RLENGTH)) {
				target = substr(rest, RSTART + 2, RLENGTH - 2)
				sub(/#.*/, "", target)
				if (target != "" && target !~ /:/) print dir target
			}
		}' | xargs -d '\n' realpath --canonicalize-missing --no-symlinks --relative-to . | sort -u
)
