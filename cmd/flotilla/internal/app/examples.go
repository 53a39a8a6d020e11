package app

// examples are shown by --help and in the manual page. Each command has at least one, and
// TestExamples checks them against its flags.
var examples = map[string][]string{
	"serve": {
		"flotilla serve --node-id 1 --bootstrap --tls-dir tls-1 --etcd-listen 127.0.0.1:2379 --etcd-tls",
		"flotilla serve --node-id 2 --listen 10.0.0.2:7400 --tls-dir tls-2 --initial-cluster 1=10.0.0.1:7400,2=10.0.0.2:7400,3=10.0.0.3:7400",
		"flotilla serve --config /etc/flotilla/flotilla.yaml",
	},
	"dev":         {"flotilla dev", "flotilla dev --nodes 5 --data ./kept", "flotilla dev --nodes 1 --data /data --etcd-unsafe-host etcd"},
	"dev kill":    {"flotilla dev kill 2"},
	"dev restart": {"flotilla dev restart 2"},

	"explain": {
		"flotilla explain add a node",
		"flotilla explain group_leaderless",
		"flotilla explain FlotillaKeyspaceFull",
		"flotilla explain database space exceeded",
	},

	"etcd put": {
		"flotilla etcd put greeting hello",
		"flotilla etcd put settings - --keyspace team-a < settings.json",
		"flotilla etcd put greeting hello --etcd-endpoints 10.0.0.1:2379,10.0.0.2:2379 --tls-dir team-a",
	},
	"etcd get": {
		"flotilla etcd get greeting",
		"flotilla etcd get services/ --prefix",
		"flotilla etcd get greeting --rev 2",
	},
	"etcd del":              {"flotilla etcd del greeting", "flotilla etcd del services/ --prefix"},
	"etcd watch":            {"flotilla etcd watch greeting", "flotilla etcd watch services/ --prefix --rev 1"},
	"etcd lease grant":      {"flotilla etcd lease grant 30", "flotilla etcd lease grant 5m -o raw"},
	"etcd lease keep-alive": {"flotilla etcd lease keep-alive 68d1e4c82e66309c"},
	"etcd lease revoke":     {"flotilla etcd lease revoke 68d1e4c82e66309c"},

	"apply":        {"flotilla apply -f tenants.yaml --dry-run", "flotilla apply -f cluster.yaml -f tenants/"},
	"debug bundle": {"flotilla debug bundle", "flotilla debug bundle incident.tar.gz --profile-time 20s"},
	"cluster dump": {"flotilla cluster dump", "flotilla cluster dump -o json"},

	"keyspace create":    {"flotilla keyspace create team-a team-b --quota 8GiB"},
	"keyspace list":      {"flotilla keyspace list", "flotilla keyspace list --endpoints 10.0.0.1:7400 --tls-dir admin"},
	"keyspace show":      {"flotilla keyspace show team-a"},
	"keyspace compact":   {"flotilla keyspace compact team-a", "flotilla keyspace compact team-a --revision 41200 --yes"},
	"keyspace top":       {"flotilla keyspace top", "flotilla keyspace top --sort refused --limit 5 --once"},
	"keyspace delete":    {"flotilla keyspace delete team-b --revoke"},
	"keyspace reuse":     {"flotilla keyspace reuse team-b", "flotilla keyspace reuse ci --keep-certificates"},
	"keyspace set-aside": {"flotilla keyspace set-aside team-b"},
	"keyspace import":    {"flotilla keyspace import team-c etcd.db", "flotilla keyspace import team-d shared.db --prefix /team-d/"},
	"keyspace export":    {"flotilla keyspace export team-a team-a.db"},
	"keyspace follow": {
		"flotilla keyspace follow prod --from https://etcd-1:2379,https://etcd-2:2379 --credentials /etc/flotilla/sources/prod",
		"flotilla keyspace follow prod --forward",
	},
	"keyspace compare": {"flotilla keyspace compare prod"},
	"keyspace switch": {
		"flotilla keyspace switch prod --dry-run",
		"flotilla keyspace switch prod",
		"flotilla keyspace switch prod --source-lost",
		"flotilla keyspace switch --all",
		"flotilla keyspace switch --all --source-lost",
	},
	"keyspace finish": {"flotilla keyspace finish prod", "flotilla keyspace finish --all"},
	"keyspace restore": {
		"flotilla keyspace restore team-a --at 2026-03-01T12:00:00Z",
		"flotilla keyspace restore team-a --from night.snap --as team-a-old",
	},
	"keyspace undo": {
		"flotilla keyspace undo team-a --change 4712",
		"flotilla keyspace undo team-a orders/ --prefix --at 2026-03-01T12:00:00Z",
		"flotilla keyspace undo team-a settings --to-revision 4711 --dry-run",
	},
	"backup history": {
		"flotilla backup history team-a settings --since 2026-03-01T12:00:00Z",
		"flotilla backup history team-a orders/ --prefix --since 2026-03-01 --until 2026-03-02",
	},
	"backup get": {
		"flotilla backup get team-a settings --at 2026-03-01T12:00:00Z",
		"flotilla backup get team-a orders/ --prefix --revision 4711",
	},
	"keyspace copy":  {"flotilla keyspace copy team-a rehearsal"},
	"keyspace quota": {"flotilla keyspace quota team-a 16GiB"},
	"keyspace get":   {"flotilla keyspace get team-a"},
	"keyspace set": {
		"flotilla keyspace set team-a compaction 1h",
		"flotilla keyspace set team-a quota 16GiB",
		"flotilla keyspace set team-a replication 5",
	},
	"keyspace trust": {
		"flotilla keyspace trust team-a their-ca.crt",
		"flotilla keyspace trust team-b their-ca.crt --move-clients",
		"flotilla keyspace trust team-b their-ca.crt --no-home",
	},
	"keyspace forget":   {"flotilla keyspace forget etcd"},
	"keyspace distrust": {"flotilla keyspace distrust team-a their-ca.crt", "flotilla keyspace distrust team-a all"},
	"keyspace open":     {"flotilla keyspace open sandbox"},
	"keyspace close":    {"flotilla keyspace close sandbox"},
	"keyspace access":   {"flotilla keyspace access team-a"},
	"keyspace suspend":  {"flotilla keyspace suspend team-a"},
	"keyspace resume":   {"flotilla keyspace resume team-a"},

	"kv put":  {"flotilla kv put greeting hello", "flotilla kv put owner alice --expect-revision 0"},
	"kv get":  {"flotilla kv get greeting", "flotilla kv get logo -o raw > logo.png"},
	"kv del":  {"flotilla kv del greeting"},
	"kv scan": {"flotilla kv scan users/ --limit 10"},

	"status": {"flotilla status", "flotilla status --full", "flotilla status --endpoints 10.0.0.1:7400,10.0.0.2:7400 --tls-dir admin -o json"},
	"health": {"flotilla health", "flotilla health --live --config /etc/flotilla/flotilla.yaml"},

	"group list":     {"flotilla group list"},
	"group transfer": {"flotilla group transfer 2 3"},
	"group create":   {"flotilla group create --voters 1,2,3"},
	"group delete":   {"flotilla group delete 7"},
	"group snapshot": {"flotilla group snapshot 2"},

	"member list":            {"flotilla member list"},
	"member add":             {"flotilla member add 4 10.0.0.4:7400"},
	"member replace-address": {"flotilla member replace-address 3 10.0.1.3:7400"},
	"member drain":           {"flotilla member drain 4 --wait --timeout 10m", "flotilla member drain 4 --undo"},
	"member remove":          {"flotilla member remove 4 --wait --timeout 10m"},
	"member can-stop":        {"flotilla member can-stop 3", "flotilla member can-stop --zone eu-west-1a"},
	"member token":           {"flotilla member token --endpoints 10.0.0.1:7400 --tls-dir admin > join.token"},

	"cluster get": {"flotilla cluster get", "flotilla cluster get replication"},
	"cluster set": {
		"flotilla cluster set replication 5",
		"flotilla cluster set replace-after 1h",
		"flotilla cluster set leader-zones eu-west-1a",
	},
	"cluster confirm": {"flotilla cluster confirm"},
	"cluster recover": {
		"flotilla cluster recover --gone 2,3 --dry-run", "flotilla cluster recover --gone 2,3",
		"flotilla cluster recover --lost-disk 2",
	},
	"cluster restore": {
		"flotilla cluster restore --from s3://backups/prod --dry-run",
		"flotilla cluster restore --from /mnt/backups --config /etc/flotilla/flotilla.yaml",
		"flotilla cluster restore --from old-1,old-2 --data new-1 --node-id 1 --listen 10.0.0.1:7400 --tls-dir tls-1",
	},
	"cluster upgrade": {"flotilla cluster upgrade", "flotilla cluster upgrade --finalize"},

	"bench put":   {"flotilla bench put --clients 64 --value-size 1024"},
	"bench get":   {"flotilla bench get --keys 10000"},
	"bench mixed": {"flotilla bench mixed --duration 5s"},
	"bench keyspaces": {
		"flotilla bench keyspaces --clients 1000",
		"flotilla bench keyspaces --count 30 --load kubernetes-idle",
		"flotilla bench keyspaces --count 1000 --rate 3 --watches 20",
		"flotilla bench keyspaces team-a --load get --etcd-endpoints 10.0.0.1:2379 --tls-dir team-a",
	},
	"bench etcd": {
		"flotilla bench etcd http://127.0.0.1:2379 --clients 1000",
		"flotilla bench etcd a1:2379,a2:2379,a3:2379 b1:2379,b2:2379,b3:2379 --credentials etcd-pki --load kubernetes-idle",
	},

	"cert init":    {"flotilla cert init --out ca"},
	"cert node":    {"flotilla cert node --ca ca --node-id 1 --host 10.0.0.1,node1.example.com --validity 10y --out tls-1"},
	"cert client":  {"flotilla cert client --ca ca --role all --validity 10y --out admin", "flotilla cert client --ca ca --keyspace team-a --validity 10y --out team-a"},
	"cert token":   {"flotilla cert token --out tls-1"},
	"cert inspect": {"flotilla cert inspect tls-1/node.crt"},

	"cert revoke": {
		"flotilla cert revoke team-a/client.crt",
		"flotilla cert revoke 5c1e07b2a94d36f8c0de",
		"flotilla cert revoke keyspace:team-a",
	},
	"cert revoked":  {"flotilla cert revoked"},
	"cert unrevoke": {"flotilla cert unrevoke team-a/client.crt"},

	"offline verify": {"flotilla offline verify --data /var/lib/flotilla"},
	"offline dump":   {"flotilla offline dump --data /var/lib/flotilla"},
	"offline save":   {"flotilla offline save rescued.snap --data copy-of-1,copy-of-2"},

	"aside list": {"flotilla aside list", "flotilla aside list --data /var/lib/flotilla"},
	"aside save": {
		"flotilla aside save aside/1 old.snap --node 2",
		"flotilla aside save diverged/7.state 7.state --node 2",
	},
	"aside discard": {"flotilla aside discard aside/1 --node 2"},

	"backup configure": {
		"flotilla backup configure --to /mnt/backups",
		"flotilla backup configure --to s3://backups/flotilla --s3-endpoint https://s3.example.com --credentials /etc/flotilla/s3 --keep 30d",
	},
	"backup show":   {"flotilla backup show"},
	"backup stop":   {"flotilla backup stop"},
	"backup list":   {"flotilla backup list team-a"},
	"backup lives":  {"flotilla backup lives --from /mnt/backups"},
	"backup verify": {"flotilla backup verify --identity key.txt"},
	"backup settle": {"flotilla backup settle --dry-run", "flotilla backup settle team-a"},
	"backup purge":  {"flotilla backup purge team-a"},

	"snapshot save":    {"flotilla snapshot save backup.snap"},
	"snapshot inspect": {"flotilla snapshot inspect backup.snap"},

	"kubernetes prepare": {"flotilla kubernetes prepare --name flotilla --replicas 3 --keyspaces team-a"},
	"kubernetes finish":  {"flotilla kubernetes finish --name flotilla --keyspaces team-a"},
	"kubernetes recover": {"flotilla kubernetes recover --name flotilla --confirm 2026-03-01T12:00:00Z"},
	"kubernetes restore": {"flotilla kubernetes restore --name flotilla --from s3://backups/prod --resume-backup --confirm 2026-03-01T12:00:00Z"},
	"kubernetes renew":   {"flotilla kubernetes renew --name flotilla --keyspaces team-a"},

	"config print":    {"flotilla config print --config /etc/flotilla/flotilla.yaml"},
	"version":         {"flotilla version"},
	"completion bash": {"flotilla completion bash > ~/.local/share/bash-completion/completions/flotilla"},
	"completion zsh":  {"flotilla completion zsh > ~/.zfunc/_flotilla"},
	"completion fish": {"flotilla completion fish > ~/.config/fish/completions/flotilla.fish"},
}
