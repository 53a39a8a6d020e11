package cmdline

import (
	"slices"
	"strings"
)

// This file has the advice for users who type etcd's flags or etcdctl's commands at flotilla. The
// command line is still refused, but the error says what to use instead, as in "etcd's
// --max-txn-ops: use --etcd-max-txn-ops".

// nodeOnlyFlag identifies the commands that take a node's settings, such as serve. They all have
// this flag, and no other command has it.
const nodeOnlyFlag = "etcd-listen"

// equivalent is one row of advice. It says what to use instead of some flags of etcd or etcdctl.
type equivalent struct {
	// etcdNames has etcd's flag names, separated by spaces. A name that ends in * is a prefix.
	etcdNames string
	// flotillaFlag is the flag to use instead, and text follows its name in the advice. If no flag
	// does the job, flotillaFlag is "" and text is the whole advice.
	flotillaFlag, text string
}

// advice returns the text for the user. spell returns the name of a flag in the form that the user
// has used: with dashes for the command line, as a key of the configuration file, or as an
// environment variable.
func (e equivalent) advice(spell func(flag string) string) string {
	if e.flotillaFlag == "" {
		return e.text
	}
	return "use " + spell(e.flotillaFlag) + e.text
}

// equivalents is a table of advice.
type equivalents []equivalent

// find returns the first row that covers the flag of etcd or etcdctl with this name.
func (table equivalents) find(name string) (equivalent, bool) {
	for _, e := range table {
		for theirs := range strings.FieldsSeq(e.etcdNames) {
			prefix, isPrefix := strings.CutSuffix(theirs, "*")
			if theirs == name || (isPrefix && strings.HasPrefix(name, prefix)) {
				return e, true
			}
		}
	}
	return equivalent{}, false
}

// adviceForAll returns a line of advice for each of names that is in the table. It skips the names
// in known, which are the command's own flags. So a user who has pasted a whole command line of
// etcd gets all of it translated in one run.
//
// names[0] is the flag that has caused the error. If there is no advice for that flag, adviceForAll
// returns "".
func (table equivalents) adviceForAll(names, known []string, spell func(flag string) string) string {
	var lines []string
	for i, name := range names {
		e, found := table.find(name)
		if !found || slices.Contains(known, name) {
			if i == 0 {
				return ""
			}
			continue
		}
		if line := "etcd's " + spell(name) + ": " + e.advice(spell); !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "\n")
}

// etcdServerFlags has the flags of etcd 3.4 to 3.7, and the keys of its configuration file. The
// first match counts. It also lists flags that have the same name in flotilla, because their
// environment variables, which begin with ETCD_, need advice too.
var etcdServerFlags = equivalents{
	{"name", "node-id", ", with a number from 1"},
	{"data-dir", "data", ", with a new directory; to bring etcd's data along: flotilla explain migrate"},
	{"wal-dir", "", "mount the other disk at log/ in the data directory"},
	{"config-file", "config", "; its keys are the flags of flotilla serve"},
	{"listen-client-urls listen-client-http-urls", "etcd-listen", ", with HOST:PORT and no scheme"},
	{"advertise-client-urls", "etcd-advertise", ", with HOST:PORT and no scheme"},
	{"listen-peer-urls", "listen", ", with HOST:PORT and no scheme; peers talk over UDP"},
	{"initial-advertise-peer-urls", "advertise", ", with HOST:PORT and no scheme"},
	{"listen-metrics-urls", "http", ", with HOST:PORT and no scheme"},
	{"initial-cluster", "initial-cluster", ", like 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT"},
	{"initial-cluster-state", "join", " to join an existing cluster; leave it out for a new one"},
	{"initial-cluster-token", "cluster", "; the name must match the certificates"},
	{"discovery*", "initial-cluster", " to list the nodes; there is no discovery"},
	{"force-new-cluster", "", "after a lost quorum, run: flotilla cluster recover"},
	{"heartbeat-interval", "heartbeat", ", with a unit, like 100ms"},
	{"election-timeout", "election-timeout", ", with a unit, like 1s"},
	{"snapshot-count", "snapshot-threshold", ", which is a size, or leave it out"},

	{"quota-backend-bytes", "", "each keyspace has its own quota: flotilla keyspace quota NAME SIZE"},
	{"auto-compaction-retention auto-compaction-mode", "", "compaction is a setting: flotilla cluster set compaction 1h"},
	{"max-request-bytes", "etcd-max-request-bytes", ""},
	{"max-txn-ops", "etcd-max-txn-ops", ""},
	{"max-concurrent-streams", "etcd-keyspace-streams", ", which counts for each keyspace"},
	{"watch-progress-notify-interval experimental-watch-progress-notify-interval", "etcd-watch-progress-interval", ""},
	{"corrupt-check-time compact-hash-check-time experimental-corrupt-check-time experimental-compact-hash-check*", "check-interval", ""},

	{"cert-file", "etcd-cert", ""},
	{"key-file", "etcd-key", ""},
	{"client-cert-auth auto-tls", "etcd-tls", "; TLS and client certificates are the default, and only a loopback address needs this flag"},
	{"trusted-ca-file", "", "each keyspace trusts its own CAs: flotilla keyspace trust NAME FILE"},
	{"client-transport-security", "etcd-cert", " and etcd-key; for the clients' CA: flotilla keyspace trust NAME FILE"},
	{"client-crl-file peer-crl-file", "", "revoke certificates with: flotilla cert revoke"},
	{"client-cert-allowed-hostname", "", "give each keyspace its own CA or certificates: flotilla explain docs/security.md"},
	{"peer-* client-cert-file client-key-file", "tls-dir", ", with the files of: flotilla cert node"},
	{"self-signed-cert-validity", "", "choose the validity when you issue a certificate: flotilla cert node --validity"},
	{"cipher-suites tls-min-version tls-max-version", "", "leave it out; clients need TLS 1.2 or later, with Go's default ciphers"},

	{"log-level", "log-level", ""},
	{"log-format", "log-format", ""},
	{"logger log-outputs log-output log-package-levels enable-log-rotation log-rotation-config-json", "", "leave it out; the log goes to stderr"},
	{"warning-unary-request-duration warning-apply-duration experimental-warning-*", "etcd-slow-request-threshold", ""},
	{"enable-pprof", "debug", ""},
	{"metrics", "", "leave it out; the HTTP port serves all metrics at /metrics"},

	{"enable-grpc-gateway", "", "leave it out; the etcd port always serves the JSON gateway"},
	{"enable-v2 v2-deprecation", "", "leave it out; flotilla serves only API v3"},
	{"bootstrap-defrag-threshold-megabytes", "", "leave it out; files shrink by themselves"},
	{"unsafe-no-fsync", "", "leave it out; flotilla always syncs"},
	{
		"max-snapshots max-wals memory-mlock backend-* grpc-keepalive-* socket-reuse-* raft-read-timeout raft-write-timeout feature-gates " +
			"initial-election-tick-advance strict-reconfig-check pre-vote cors host-whitelist auth-token auth-token-ttl bcrypt-cost " +
			"enable-distributed-tracing distributed-tracing-* compaction-batch-limit compaction-sleep-interval max-learners " +
			"downgrade-check-time snapshot-catchup-entries proxy proxy-* experimental-*",
		"",
		"leave it out; flotilla has no such setting",
	},
}

// etcdctlFlags has the flags that every command of etcdctl takes.
var etcdctlFlags = equivalents{
	{"cacert cert key", "tls-dir", ", a directory with ca.crt, client.crt and client.key"},
	{"insecure-skip-tls-verify insecure-transport", "tls-dir", "; certificates are always verified"},
	{"user password", "tls-dir", "; this command logs in with a certificate, and passwords need etcdctl"},
	{"command-timeout dial-timeout", "timeout", ""},
	{"write-out w hex", "output", ""},
	{"discovery-srv discovery-srv-name insecure-discovery", "endpoints", " to list the nodes"},
	{"keepalive-time keepalive-timeout", "", "leave it out"},
}

// etcdctlCommandFlags has the flags that only some commands of etcdctl take. The key is the command
// of flotilla with which users are likely to try them.
var etcdctlCommandFlags = map[string]equivalents{
	"etcd": {
		{"print-value-only", "output", " raw"},
		{
			"keys-only count-only limit from-key order sort-by consistency prev-kv ignore-lease ignore-value progress-notify interactive once",
			"", "flotilla etcd has only the basics; etcdctl itself works with a keyspace",
		},
	},
	"member": {
		{"peer-urls", "", "give the address as an argument, like: flotilla member add 4 HOST:PORT"},
		{"learner", "", "leave it out; a new replica votes once it has caught up"},
	},
	"status": {{"cluster", "", "leave it out; any node answers for the whole cluster"}},
}

const useEtcdctl = "use etcdctl itself; it works with a keyspace as with etcd"

// etcdctlCommands has the commands of etcdctl and etcdutl, with what to do instead. A two-word key
// takes precedence over a one-word key.
var etcdctlCommands = map[string]string{
	"endpoint":         "use flotilla status, or for one keyspace: flotilla keyspace show NAME",
	"endpoint health":  "use flotilla status, or for one node: flotilla health",
	"endpoint hashkv":  "replicas compare their hashes by themselves, and flotilla status reports a difference",
	"alarm":            "flotilla status shows full keyspaces; NOSPACE ends by itself once there is space",
	"defrag":           "there is no need: files shrink by themselves after flotilla keyspace compact NAME",
	"compaction":       "use flotilla keyspace compact NAME",
	"compact":          "use flotilla keyspace compact NAME",
	"check":            "use flotilla bench keyspaces",
	"make-mirror":      "use flotilla keyspace follow NAME --from URL",
	"move-leader":      "a node hands its leaderships over when it stops; to move one: flotilla group transfer GROUP NODE",
	"downgrade":        "until an upgrade is finalized, start the old version again: flotilla explain docs/upgrading.md",
	"member":           "nodes belong to the cluster: flotilla member --help",
	"member promote":   "there is no need: a new replica votes once it has caught up",
	"member update":    "use flotilla member replace-address ID HOST:PORT",
	"snapshot save":    "use flotilla keyspace export NAME FILE",
	"snapshot restore": "use flotilla keyspace import NAME FILE",
	"snapshot status":  "use flotilla snapshot inspect FILE, or etcdutl for a snapshot of etcd",
	"migrate":          "to move an etcd into a keyspace, see: flotilla explain migrate",

	"auth":             useEtcdctl,
	"user":             useEtcdctl,
	"role":             useEtcdctl,
	"txn":              useEtcdctl,
	"lock":             useEtcdctl,
	"elect":            useEtcdctl,
	"lease list":       useEtcdctl,
	"lease timetolive": useEtcdctl,
}

// etcdctlCommandAdvice returns the advice for a command of etcdctl that was typed after "flotilla"
// or "flotilla etcd", or "". path has the leading words that are commands of flotilla, and rest
// begins with the first word that is not. For "flotilla member promote 4", path is "member" and
// rest is "promote 4".
func etcdctlCommandAdvice(path, rest []string) string {
	if len(path) > 0 && path[0] == "etcd" {
		path = path[1:]
	}
	words := slices.Concat(path, rest)
	if len(words) > 1 && etcdctlCommands[words[0]+" "+words[1]] != "" {
		return etcdctlCommands[words[0]+" "+words[1]]
	}
	if len(path) > 0 { // This is a mistyped subcommand of one of flotilla's commands.
		return ""
	}
	return etcdctlCommands[words[0]]
}
