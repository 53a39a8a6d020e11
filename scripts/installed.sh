#!/usr/bin/env bash
# Installs flotilla in each documented way and sees it work: scripts/installed.sh CHECK...
#   smoke  unpacks the .tar.gz and the .deb into a directory and runs a node; needs no root
#   go     a program in another module, by replace, workspace and git URL (of the last commit)
#   alerts the rules' tests, then Prometheus (port $PROMETHEUS_PORT) against three nodes; needs prometheus and promtool
#   tar    one node under systemd, in a clean Debian
#   deb    three nodes under systemd: boot, reload, upgrade, crash, new CA, lost disk, restore, purge
#   image  dev in the image, and the commands at the top of deploy/compose.yaml; needs etcdctl, curl, openssl and that file's ports
# Each but go and alerts also backs up over TLS to integration/s3server and restores, which needs openssl.
# The last three need root and docker. If the image $BASE is missing, debootstrap makes it. BINARY is passed to package.sh.
set -Eeuo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
base=${BASE:-flotilla-base:bookworm} run=flotilla-check-$$ work=$(mktemp -d)
config=/etc/flotilla/flotilla.yaml
prometheus=127.0.0.1:${PROMETHEUS_PORT:-24490}
undo=() machines=()
to_s3=(backup configure --to s3://backups/flotilla --s3-endpoint)
# shellcheck source=scripts/lib/backuptrial.sh
. "$root/scripts/lib/backuptrial.sh"
# shellcheck source=scripts/lib/links.sh
. "$root/scripts/lib/links.sh"

cleanup() {
	local status=$? step name
	if [ $status != 0 ]; then
		for name in "${machines[@]}"; do on "$name" journalctl --unit flotilla --lines 15 </dev/null >&2 || true; done
	fi
	for step in "${undo[@]}"; do eval "$step" >/dev/null 2>&1 || true; done
	rm -rf "$work"
}
trap cleanup EXIT
trap 'echo "FAILED at line $LINENO, called from ${BASH_LINENO[*]}: $BASH_COMMAND" >&2' ERR
[ -z "${BINARY:-}" ] || BINARY=$(realpath "$BINARY")

at_exit() { undo=("$*" "${undo[@]}"); }
package() { OUT=$work IMAGE=$run "$root/scripts/package.sh" "$@"; }
on() { docker exec -i "$run-$1" "${@:2}"; }
unit() { on "$1" systemctl show flotilla --value --property "$2"; }

# says PATTERN COMMAND... succeeds if the command prints a match, whatever its exit code.
says() {
	local output
	output=$("${@:2}" 2>&1 || true)
	grep -qE -- "$1" <<<"$output" || { echo "want $1, got: $output" >&2; return 1; }
}

eventually() {
	local deadline=$((SECONDS + 120))
	until "$@" >"$work/try" 2>&1; do
		[ $SECONDS -lt $deadline ] || { cat "$work/try" >&2; return 1; }
		sleep 1
	done
}

# has_licences PROGRAM DIR succeeds if DIR has the licence of Go and of each module that the program says it links, and gRPC's notice.
has_licences() {
	local module modules
	modules=$(go version -m "$1" | awk '$1 == "dep" && $2 != "flotilla" { print $2 }')
	[ -n "$modules" ] || { echo "$1 names no modules" >&2; return 1; }
	for module in go $modules; do says '^(LICEN[CS]E|COPYING|[Ll]icen[cs]e)' ls "$2/$module"; done
	says 'gRPC authors' cat "$2/google.golang.org/grpc/NOTICE.txt"
}

# links_resolve DIR succeeds if every relative link of the manual in DIR leads to something within DIR.
links_resolve() {
	local target targets
	targets=$(link_targets "$1")
	says '^docs/tutorial.md$' echo "$targets"
	while read -r target; do
		[[ $target != ..* && -e $1/$target ]] || { echo "a link in $1 leads to $target, which is not there" >&2; return 1; }
	done <<<"$targets"
}

# certificates PROGRAM writes ca, client and tls-1 to tls-3.
certificates() {
	"$1" cert init --out ca
	"$1" cert client --ca ca --role all --out client
	for n in 1 2 3; do "$1" cert node --ca ca --node-id $n --host "node$n" --out tls-$n; done
} >/dev/null

# machine NAME boots a blank Debian on a network without a way out. systemd needs SYS_ADMIN to mount its cgroups and the unit's sandbox.
# The machines of a check share /mnt.
machine() {
	if ! docker image inspect "$base" >/dev/null 2>&1; then
		debootstrap --variant=minbase --include=systemd "${base##*:}" "$work/debian" >/dev/null
		tar -C "$work/debian" --exclude='*.deb' -c . | docker import - "$base"
	fi
	if ! docker network inspect "$run" >/dev/null 2>&1; then
		docker network create --internal "$run"
		at_exit docker network rm "$run"
	fi
	at_exit docker rm --force "$run-$1"
	docker run --detach --name "$run-$1" --hostname "$1" --network "$run" --network-alias "$1" --volume "$work:$work:ro" --workdir "$PWD" \
		--volume "$PWD/mnt:/mnt" \
		--cap-add SYS_ADMIN --cgroupns private --tmpfs /run --tmpfs /sys/fs/cgroup --env container=docker --stop-signal RTMIN+3 \
		"$base" /lib/systemd/systemd
	machines+=("$1")
	booted "$1"
} >/dev/null

booted() { eventually on "$1" systemctl is-active multi-user.target; }

# s3_container NETWORK IMAGE serves https://s3.test:9000 on that network, with the certificates in s3. Any image will do.
s3_container() {
	CGO_ENABLED=0 go -C "$root" build -trimpath -ldflags=-s -o "$PWD/s3/server" ./integration/s3server
	chmod a+rx s3/server
	at_exit docker rm --force --volumes "$run-s3"
	docker run --detach --name "$run-s3" --network "$1" --network-alias s3.test --network-alias backups.s3.test --no-healthcheck \
		--volume "$PWD/s3:/s3:ro" --entrypoint /s3/server "$2" :9000 /s3/tls.crt /s3/tls.key
	eventually says ':9000$' docker logs "$run-s3"
} >/dev/null

# unit_backup CLIENT MACHINE... follows docs/backup.md under systemd. CLIENT is the directory of a certificate on the first machine.
unit_backup() {
	local name flotilla=(on "$2" env AWS_CA_BUNDLE=/etc/flotilla/s3-ca.crt FLOTILLA_ENDPOINTS=127.0.0.1:7400 "FLOTILLA_TLS_DIR=$1" FLOTILLA_TIMEOUT=1m flotilla)
	local configure=("${flotilla[@]}" "${to_s3[@]}" https://s3.test:9000 --credentials /etc/flotilla/s3)
	echo "a keyspace is restored from S3"
	s3_certificates DNS:s3.test,DNS:backups.s3.test
	s3_container "$run" "$base"
	printf '%s=trial\n' AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY >s3/key
	for name in "${@:2}"; do on "$name" install -o flotilla -m 600 s3/key /etc/flotilla/s3; done
	says 'set AWS_CA_BUNDLE' "${configure[@]}"
	for name in "${@:2}"; do
		on "$name" sh -e <<-END
			install -m 644 s3/ca.crt /etc/flotilla/s3-ca.crt
			echo AWS_CA_BUNDLE=/etc/flotilla/s3-ca.crt >>/etc/flotilla/environment
			echo 'etcd-listen: 0.0.0.0:2379' >>$config
			timeout 120 systemctl restart flotilla
		END
	done
	eventually "${configure[@]}"
	rewinds from-s3 "${flotilla[@]}"

	echo "and from a directory that was made while the nodes ran"
	on "$2" install -d -o flotilla -m 700 /mnt/backups /srv/backups
	says ReadWritePaths "${flotilla[@]}" backup configure --to /srv/backups
	"${flotilla[@]}" backup configure --to /mnt/backups >/dev/null
	rewinds from-directory "${flotilla[@]}"
	docker rm --force --volumes "$run-s3" >/dev/null
}

check_smoke() {
	local tar deb program=deb/usr/bin/flotilla ready
	[ -n "${BINARY:-}" ] || go -C "$root" build -ldflags=-s -o "$PWD/built" ./cmd/flotilla # shares the cache with the tests
	BINARY=${BINARY:-built} package tar deb >files
	{ read -r tar; read -r deb; } <files
	tar -xzf "$tar" --strip-components=1
	dpkg-deb --extract "$deb" deb
	cmp bin/flotilla $program
	has_licences $program share/doc/flotilla/licenses
	has_licences $program deb/usr/share/doc/flotilla/licenses
	links_resolve share/doc/flotilla
	links_resolve deb/usr/share/doc/flotilla
	dpkg --compare-versions "$(dpkg-deb --field "$deb" Version)" ge 0.11
	cmp "$root/deploy/grafana/dashboard.json" deb/usr/share/flotilla/dashboard.json
	cmp "$root/deploy/prometheus/alerts.yaml" deb/usr/share/flotilla/helm/flotilla/files/alerts.yaml
	says '^\.TH' zcat deb/usr/share/man/man1/flotilla.1.gz
	says flotilla bash -c '. deb/usr/share/bash-completion/completions/flotilla 2>/dev/null; complete -p'
	certificates $program
	s3_certificates IP:127.0.0.1
	go -C "$root" build -ldflags=-s -o "$PWD/s3/server" ./integration/s3server
	s3/server 127.0.0.1:0 s3/tls.crt s3/tls.key >s3/address &
	at_exit "kill $!; wait $!"
	local -x AWS_CA_BUNDLE=$PWD/s3/ca.crt AWS_ACCESS_KEY_ID=trial AWS_SECRET_ACCESS_KEY=trial AWS_SESSION_TOKEN=''
	$program serve --config deb$config --data data --tls-dir tls-1 --node-id 1 --bootstrap --listen 127.0.0.1:0 --http 127.0.0.1:0 \
		--etcd-listen 127.0.0.1:0 --unsafe-trust-local >log 2>&1 &
	at_exit "kill $!; wait $!"
	eventually says '^ready ' cat log
	ready=$(grep '^ready ' log)
	[[ $ready =~ listen=([^ ]+)\ http=([^ ]+) ]]
	local client=(--endpoints "${BASH_REMATCH[1]}" --tls-dir client --timeout 1m)
	eventually $program health --config deb$config --http "${BASH_REMATCH[2]}"
	$program kv put greeting hello "${client[@]}"
	says '^hello$' $program kv get greeting -o raw "${client[@]}"
	eventually test -s s3/address
	$program "${to_s3[@]}" "https://$(<s3/address)" "${client[@]}" >/dev/null
	[[ $(grep "serving etcd" log) =~ 127\.0\.0\.1:[0-9]+ ]]
	FLOTILLA_ETCD_ENDPOINTS=http://${BASH_REMATCH[0]} FLOTILLA_ENDPOINTS=${client[1]} FLOTILLA_TLS_DIR=client FLOTILLA_TIMEOUT=1m rewinds from-s3 $program
}

# by_replace, by_workspace and by_git are the commands of docs/embedding.md and docs/reference/library.md.
by_replace() { go mod edit -replace "flotilla=$root" && go mod tidy; }
by_workspace() { go work init . "$root"; }
by_git() {
	local -x GIT_CONFIG_GLOBAL=$PWD/gitconfig GOPRIVATE=git.invalid
	git config --global protocol.allow never
	git config --global protocol.file.allow always
	git config --global "url.file://$root/.insteadOf" https://git.invalid/flotilla
	go mod edit -replace "flotilla=git.invalid/flotilla.git@$(git -C "$root" rev-parse HEAD)" && go mod tidy
}

check_go() {
	for way in replace workspace git; do
		mkdir $way
		cd $way
		sed 's/^package .*/package main/; s/^func Example()/func main()/' "$root/example_test.go" >main.go
		go mod init app 2>/dev/null
		by_$way
		says 'a read says 1' go run .
		cd ..
	done
}

check_tar() {
	local tar
	tar=$(package tar)
	machine single
	on single sh -e <<-END
		tar -xzf $tar -C /usr/local --strip-components=1
		useradd --system --user-group --shell /usr/sbin/nologin flotilla
		install -D -m 644 /usr/local/share/flotilla/flotilla.yaml $config
		install -d -o flotilla -m 700 /etc/flotilla/tls /etc/flotilla/sources /var/lib/flotilla
		cd /root
		flotilla cert init --out ca
		flotilla cert client --ca ca --role all --out client
		flotilla cert node --ca ca --node-id 1 --host single --out tls
		install -o flotilla -m 600 tls/* /etc/flotilla/tls
		printf 'node-id: 1\nbootstrap: true\n' >>$config
		timeout 120 systemctl enable --now flotilla
		export FLOTILLA_ENDPOINTS=127.0.0.1:7400 FLOTILLA_TLS_DIR=client FLOTILLA_TIMEOUT=1m
		flotilla kv put greeting hello
		timeout 120 systemctl restart flotilla
		flotilla kv get greeting -o raw | grep -x hello
	END
	unit_backup /root/client single
}

# new_ca and lost_disk_and_restore follow docs/security.md, docs/troubleshooting.md and docs/backup.md on the nodes of check_deb.
new_ca() {
	echo "the CA is replaced in three steps"
	mkdir next joined
	(cd next && certificates ../deb/usr/bin/flotilla)
	rm next/{client,tls-?}/ca.crt
	cat ca/ca.crt next/ca/ca.crt >joined/ca.crt
	for files in joined/ca.crt 'next/DIR/*' next/ca/ca.crt; do
		for n in 1 2 3; do
			on node$n sh -c "install -o flotilla -m 600 ${files/DIR/tls-$n} /etc/flotilla/tls && systemctl reload flotilla"
		done
		sh -c "cp ${files/DIR/client} client"
		eventually on node2 flotilla kv get greeting "${client[@]}"
	done
}

lost_disk_and_restore() {
	local wipe="systemctl stop flotilla && rm -r /var/lib/flotilla/* && sed -i '/^initial-cluster/d; /^join/d' $config"
	echo "a node that lost its disk joins anew"
	on node3 sh -c "$wipe && printf 'join: node1:7400,node2:7400\nadvertise: node3:7400\n' >>$config && timeout 120 systemctl start flotilla"

	echo "a backup is restored in place"
	on node1 flotilla snapshot save /root/backup.snap "${client[@]}" >/dev/null
	on node1 cat /root/backup.snap >backup.snap
	for n in 1 2 3; do on node$n sh -c "$wipe"; done
	on node1 flotilla cluster restore --from backup.snap --config $config --advertise node1:7400 >/dev/null
	on node1 systemctl start --no-block flotilla
	for n in 2 3; do
		on node$n sh -c "sed -i '/^advertise/d' $config && printf 'join: node1:7400\nadvertise: node$n:7400\n' >>$config"
		on node$n systemctl start --no-block flotilla
	done
	for n in 1 2 3; do eventually on node$n flotilla health --config $config; done
}

check_deb() {
	local deb pid renewed type=notify client=(--endpoints node1:7400 --tls-dir client --timeout 1m)
	deb=$(package deb)
	dpkg-deb --extract "$deb" deb
	certificates deb/usr/bin/flotilla
	for n in 1 2 3; do
		machine node$n
		on node$n dpkg --install "$deb" >/dev/null
		on node$n install -o flotilla -m 600 tls-$n/* /etc/flotilla/tls
	done
	if on node1 systemctl --version | awk 'NR == 1 { old = $2 < 253 } END { exit old }'; then type=notify-reload; fi
	says "^$type\$" unit node1 Type
	says '^$' on node1 systemd-analyze verify --man=no flotilla.service

	echo "Type=$type; a node without settings fails and stays down"
	says failed on node1 timeout 120 systemctl start flotilla
	says '^failed$' unit node1 ActiveState

	echo "a node waits for its peers, and its machine boots meanwhile"
	for n in 1 2 3; do
		printf '%s\n' "node-id: $n" 'listen: 0.0.0.0:7400' 'initial-cluster: 1=node1:7400,2=node2:7400,3=node3:7400' \
			'http: 0.0.0.0:7480' 'http-tls: true' | on node$n tee -a $config >/dev/null
	done
	on node1 systemctl --quiet enable flotilla
	docker restart "$run-node1" >/dev/null
	booted node1
	eventually says 'first start waits' on node1 flotilla health --config $config
	says '^activating$' unit node1 ActiveState
	for n in 2 3; do on node$n systemctl start --no-block flotilla; done
	for n in 1 2 3; do eventually on node$n flotilla health --config $config; done
	on node2 flotilla kv put greeting hello "${client[@]}"

	echo "the sandbox is in force"
	pid=$(unit node1 MainPID)
	says '^CapBnd:\s0+$' on node1 cat "/proc/$pid/status"
	says '^\S+ / \S+ ro,' on node1 cat "/proc/$pid/mounts"

	echo "a reload and an upgrade keep the process; a crash brings a new one"
	renewed=$(deb/usr/bin/flotilla cert node --ca ca --node-id 1 --host node1 --validity 48h --out renewed -o json)
	[[ $renewed =~ \"not_after\":(\"[^\"]+\") ]]
	local expiry="\"certificate_expires\":${BASH_REMATCH[1]}"
	on node1 install -o flotilla -m 600 renewed/* /etc/flotilla/tls
	on node1 timeout 120 systemctl reload flotilla
	eventually says "$expiry" on node2 flotilla status -o json "${client[@]}"
	says 'keeps its old version' on node1 dpkg --install "$deb"
	says "^$pid\$" unit node1 MainPID
	on node1 sh -c "kill -QUIT $pid" # the Go runtime ends as it does after a panic
	eventually says '^1$' unit node1 NRestarts
	eventually on node1 systemctl is-active flotilla

	new_ca
	lost_disk_and_restore
	unit_backup client node1 node2 node3

	echo "a purge stops the node and keeps its data"
	on node3 install -D -m 644 /dev/null /lib/systemd/system/flotilla.service.d/other.conf
	on node3 dpkg --purge flotilla >/dev/null
	says '^other.conf$' on node3 ls /lib/systemd/system/flotilla.service.d
	says '^inactive$' unit node3 ActiveState
	on node3 test -s /var/lib/flotilla/catalog.db
	says '^hello$' on node2 flotilla kv get greeting -o raw "${client[@]}"
}

compose() {
	local tool=(docker compose)
	docker compose version >/dev/null 2>&1 || tool=(docker-compose)
	IMAGE=$run "${tool[@]}" --project-name "$run" --file "$root/deploy/compose.yaml" --file "$work/internal.yaml" "$@"
}

# recipe N runs the Nth group of commands at the top of compose.yaml.
recipe() {
	eval "$(awk -v want="$1" '/^#   / { n += !within; within = 1; if (n == want) print substr($0, 2); next } { within = 0 }' \
		"$root/deploy/compose.yaml" | sed 's/docker compose/compose/')"
}

shown() { openssl s_client -connect "127.0.0.1:$1" </dev/null 2>/dev/null | openssl x509 -noout -serial; }
renewed() { local now && now=$(shown "$1") && [ "$now" != "$2" ]; }
started() { compose ps -q node1 node2 node3 | xargs docker inspect --format '{{.State.StartedAt}}' | xargs; }

# image_dev runs dev as docs/install.md does, and in the image's own working directory, which it cannot write.
image_dev() {
	at_exit docker rm --force --volumes "$run-dev" "$run-bare"
	docker run --detach --name "$run-dev" --network none --workdir /data "$run" dev --nodes 1 --data /data --etcd-unsafe-host etcd
	eventually docker exec "$run-dev" flotilla etcd put greeting hello
	docker kill "$run-dev" && docker wait "$run-dev" && docker start "$run-dev"
	eventually says hello docker exec "$run-dev" flotilla etcd get greeting
	docker run --detach --name "$run-bare" --network none "$run" dev
	eventually says 'etcd put greeting hello --etcd-endpoints' docker logs "$run-bare"
	eventually docker exec "$run-bare" flotilla etcd put greeting hello --etcd-endpoints 127.0.0.1:2379
	docker rm --force --volumes "$run-dev" "$run-bare"
} >/dev/null

second_day() {
	local port before tenant
	local -A old
	echo "certificates are renewed without a restart"
	before=$(started) tenant=$(cksum <team-a/client.crt)
	for port in 2379 22379 32379; do old[$port]=$(shown $port); done
	recipe 2
	for port in 2379 22379 32379; do eventually renewed $port "${old[$port]}"; done
	[ "$(cksum <team-a/client.crt)" != "$tenant" ]
	says "^$before\$" started
	says '^hello$' etcdctl get greeting

	echo "the nodes are upgraded"
	at_exit docker rmi "$(docker inspect --format '{{.Id}}' "$run")"
	BINARY='' VERSION=9.9 package image
	recipe 3
	says '^3$' eval "compose run --rm cli member list -o json | grep -c '\"version\":\"v9.9\"'"
	says '^hello$' etcdctl get greeting
}

compose_backup() {
	local flotilla=(compose run --rm -T -e FLOTILLA_TIMEOUT=1m cli)
	echo "a keyspace is restored from the volume"
	recipe 4
	rewinds from-directory "${flotilla[@]}"

	echo "and from S3"
	s3_certificates DNS:s3.test,DNS:backups.s3.test
	s3_container "${run}_default" "$run"
	local -x S3_ACCESS_KEY_ID=trial S3_SECRET_ACCESS_KEY=trial S3_CA_BUNDLE=$PWD/s3/ca.crt
	compose up -d
	eventually "${flotilla[@]}" "${to_s3[@]}" https://s3.test:9000
	rewinds from-s3 "${flotilla[@]}"
	"${flotilla[@]}" cluster restore --dry-run --from s3://backups/flotilla --s3-endpoint https://s3.test:9000
	recipe 4
	docker rm --force --volumes "$run-s3" >/dev/null
}

check_image() {
	local nodes node token
	package image
	at_exit docker rmi "$run"
	image_dev
	# Docker publishes no ports of an internal network. Without masquerading, this one has no way out either.
	echo 'networks: {default: {driver_opts: {com.docker.network.bridge.enable_ip_masquerade: "false"}}}' >"$work/internal.yaml"
	at_exit compose --profile tools down --volumes
	recipe 1
	token=$(compose run --rm -T cert token --out /node1/tls -o table)
	says '<title>' curl --silent http://127.0.0.1:7480/
	says unauthorized curl --silent http://127.0.0.1:7480/v1/status
	says '"team-a"' curl --silent --header "Authorization: Bearer $token" http://127.0.0.1:7480/v1/status
	second_day
	compose_backup
	compose down
	compose up -d
	nodes=$(compose ps -q node1 node2 node3)
	docker cp "$(compose ps -q node1):/flotilla" .
	docker cp "$(compose ps -q node1):/licenses" .
	docker cp "$(compose ps -q node1):/flotilla-controller" .
	has_licences flotilla licenses
	has_licences flotilla-controller licenses
	for node in $nodes; do eventually says '^healthy$' docker inspect --format '{{.State.Health.Status}}' "$node"; done
	eventually says '^hello$' etcdctl get greeting
	compose stop node2 node3
	eventually says '^unhealthy$' docker inspect --format '{{.State.Health.Status}}' "$(compose ps -q node1)"
}

cluster() { FLOTILLA_BIN='' FLOTILLA_CLUSTER_DIR=$work/alerts/cluster FLOTILLA_BASE_PORT=${FLOTILLA_BASE_PORT:-24400} "$root/scripts/cluster.sh" "$@"; }
query() { promtool query instant "http://$prometheus" "$1"; }
fires() { eventually says "\"Flotilla$1\"" query 'ALERTS{alertstate="firing"}' && echo "fires: $1"; }
quiet() { eventually says '=> 1' query "absent(ALERTS{alertname=~'Flotilla($1)'})" || { query ALERTS >&2 && false; }; }

# renew_node_1 VALIDITY gives that node of check_alerts a new certificate.
renew_node_1() {
	cluster/flotilla cert node --ca cluster/ca --node-id 1 --host 127.0.0.1 --validity "$1" --out "valid-$1" >/dev/null
	cp "valid-$1"/* cluster/tls-1
	cluster signal 1 HUP
}

check_alerts() {
	local rules=$root/deploy/prometheus/alerts.yaml http=$((${FLOTILLA_BASE_PORT:-24400} + 80)) metric client
	promtool test rules "${rules%.yaml}_test.yaml"
	sed 's/for: .*/for: 2s/' "$rules" >alerts.yaml
	cat >prometheus.yaml <<-END
		global: {scrape_interval: 2s, evaluation_interval: 2s}
		rule_files: [alerts.yaml]
		scrape_configs:
		- job_name: flotilla
		  static_configs: [{targets: ["127.0.0.1:$http", "127.0.0.1:$((http + 1))", "127.0.0.1:$((http + 2))"]}]
	END
	at_exit cluster down
	FLOTILLA_SCRUB_INTERVAL=2s cluster up >/dev/null
	client=(--endpoints "$(cluster endpoints)" --tls-dir cluster/tls-client --timeout 1m)
	prometheus --config.file prometheus.yaml --storage.tsdb.path tsdb --web.listen-address "$prometheus" --log.level error &
	at_exit "kill $!; wait $!"
	cluster/flotilla keyspace create team "${client[@]}" >/dev/null
	# The CA's metric exists only if the CA expires first, no controller runs here, and no keyspace has a link.
	grep -oE 'flotilla_\w+' "$rules" | grep -vE 'authority|_controller_|_link_' | sort -u | while read -r metric; do
		eventually says '=> 3' query "count(count by (instance) ($metric))"
	done
	quiet '.*'

	cluster/flotilla group snapshot 1 "${client[@]}" >/dev/null
	for file in cluster/node-1/snap/*/*.snap; do printf damage | dd of="$file" bs=1 seek=40 conv=notrunc status=none; done
	fires DamageFound
	# A certificate is overdue only in the last quarter of its life.
	renew_node_1 1m
	fires CertificateEnding
	fires CertificateEndingNow
	renew_node_1 48h
	quiet 'CertificateEnding|CertificateEndingNow'
	for n in 1 2 3 1 2 3 1 2; do eventually cluster/flotilla group transfer 0 $n "${client[@]}"; done
	fires FrequentElections
	cluster kill 3
	fires NodeDown
	fires ReplicasShort
	cluster kill 2
	fires NoLeader
	cluster start 2
	cluster start 3
	quiet 'NodeDown|ReplicasShort|NoLeader'
}

for check in "${@:-}"; do
	declare -F "check_$check" >/dev/null || { sed -n '2,10s/^# //p' "$root/scripts/installed.sh" >&2; exit 2; }
	mkdir "$work/$check"
	cd "$work/$check"
	"check_$check" </dev/null
	echo "ok: $check"
done
