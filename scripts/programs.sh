#!/usr/bin/env bash
# Runs Debian's packages of etcd's clients against keyspaces: Patroni with PostgreSQL, python3-etcd3, python3-etcd3gw, etcdctl 3.4,
# HAProxy and Prometheus, also with the queries of the alerts and the dashboard. Needs root on Debian. Each test has its own namespaces.
#   scripts/programs.sh [short] [FLAG]...   every program once, Patroni with short timings; flags go to go test
#   scripts/programs.sh long [FLAG]...      also Patroni with its default timings under each fault, beside the same run on etcd
#   scripts/programs.sh --ready             only fetch the packages; fails, and says why, if the tests cannot run here
# The long form, or the flag -tags=programs,long, also moves Patroni from a running etcd to a keyspace.
# The flag -subject=etcd runs the tests against etcd itself. A failure keeps data and logs and says where.
# The packages are unpacked below FLOTILLA_PROGRAMS (/var/cache/flotilla-programs), not installed, so they start no service.
set -euo pipefail
module=$(dirname "$0")/../integration/etcd
export FLOTILLA_PROGRAMS=${FLOTILLA_PROGRAMS:-/var/cache/flotilla-programs}
packages=(patroni python3-etcd postgresql python3-etcd3 python3-etcd3gw etcd-client etcd-server haproxy prometheus iproute2 nftables)

usage() { sed -n '2,9s/^# //p' "$0"; }
cannot() {
	echo "scripts/programs.sh: $1" >&2
	exit 1
}

# unpack fetches the packages and those of their dependencies that this machine lacks. The list is written last, and marks the end.
unpack() {
	local debs=$FLOTILLA_PROGRAMS/debs root=$FLOTILLA_PROGRAMS/root deb
	rm -rf "$debs" "$root" "$FLOTILLA_PROGRAMS/packages"
	mkdir -p "$debs/partial" "$root" || return
	apt-get update -qq || return
	# Python finds its library only where it was built for, and its package starts nothing.
	[ -x /usr/bin/python3 ] || apt-get install -qq -y --no-install-recommends python3 || return
	# The tests look for the named packages below the root, so those are fetched even if this machine has them.
	apt-get install -qq -y --download-only --reinstall --no-install-recommends -o Dir::Cache::archives="$debs" "${packages[@]}" || return
	for deb in "$debs"/*.deb; do
		[ ! -e "$deb" ] || dpkg-deb --extract "$deb" "$root" || return
	done
	rm -rf "$debs"
	# Without this, each start of a Python program would compile its modules again.
	/usr/bin/python3 -m compileall -qq "$root/usr/lib/python3" || true
	echo "${packages[*]}" >"$FLOTILLA_PROGRAMS/packages"
}

ready() {
	[ "$(id -u)" = 0 ] || cannot "only root can make the namespaces"
	unshare --net --pid --fork --mount-proc true || cannot "this machine allows no namespaces"
	if [ "$(cat "$FLOTILLA_PROGRAMS/packages" 2>/dev/null)" != "${packages[*]}" ]; then
		command -v apt-get >/dev/null || cannot "the programs are Debian's packages, and apt-get is not here"
		(umask 022 && unpack >/dev/null) || cannot "the packages could not be fetched: ${packages[*]}"
	fi
}

# Debian 12's Patroni cannot tell a stale node, so the long form also runs that of Debian 13, from this machine's mirror.
# apt gets sources and lists of its own for that, and the machine's stay as they are.
unpack_recent_patroni() {
	local dir=$FLOTILLA_PROGRAMS/apt mirror
	# shellcheck disable=SC2016 # apt expands the field
	mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
	rm -rf "$dir" && mkdir -p "$dir/lists/partial" && cd "$dir" || return
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
	local apt=(apt-get -qq -o Dir::Etc::sourcelist="$dir/sources.list" -o Dir::Etc::sourceparts=- -o Dir::State::lists="$dir/lists" -o Dir::Cache="$dir")
	"${apt[@]}" update && "${apt[@]}" download patroni && dpkg-deb --extract patroni_*.deb patroni || return
	mv patroni/usr/lib/python3/dist-packages "$FLOTILLA_PROGRAMS/root/recent" && rm -rf "$dir"
}

run() {
	ready
	exec go test -C "$module" -count=1 -tags programs ./programs "$@"
}

# The tests mostly wait, so many more run at a time than there are processors.
case "${1:-short}" in
--help | -h) usage ;;
--ready) ready ;;
short) run -parallel 8 "${@:2}" ;;
-*) run -parallel 8 "$@" ;;
long)
	ready
	[ -d "$FLOTILLA_PROGRAMS/root/recent" ] || (umask 022 && unpack_recent_patroni) || cannot "Debian 13's Patroni could not be fetched"
	run -v -parallel 8 -timeout 1h -tags programs,long,manual -skip TestYear -long "${@:2}"
	;;
*)
	usage >&2
	exit 2
	;;
esac
