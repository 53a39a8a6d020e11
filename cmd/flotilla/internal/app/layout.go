package app

import "flotilla/cmd/flotilla/internal/cmdline"

// layout says how the help arranges long lists of commands and flags. It divides them into groups
// by task, with the everyday ones first.
//
// A key in the maps is the path of a command, such as "keyspace", or "" for the program itself. A
// group's Names are its subcommands or flags, separated by spaces. Its Detail says how much the
// help shows of them:
//   - By default, each gets a line with its description.
//   - With Named, only their names are listed.
//   - With OnRequest, only --help-all shows them.
//
// TestEverythingHasAGroup fails if a command or a flag is missing here.
var layout = cmdline.Layout{
	Commands: map[string][]cmdline.Group{
		"": {
			{Title: "Get started", Names: "dev keyspace etcd status explain"},
			{Title: "Run a cluster", Names: "serve cert apply member cluster backup"},
			{Title: "Use Raft groups directly", Names: "group kv"},
			{Title: "Diagnose", Detail: cmdline.Named, Names: "health bench debug config offline aside"},
			{Title: "More", Detail: cmdline.Named, Names: "snapshot version completion"},
			{Title: "Rarely needed", Detail: cmdline.OnRequest, Names: "kubernetes"},
		},
		"keyspace": {
			{Title: "Manage", Names: "create list show top get set quota compact set-aside delete reuse"},
			{Title: "Restore and copy", Detail: cmdline.Named, Names: "undo restore copy import export"},
			{
				Title:  "Control access",
				Detail: cmdline.Named,
				Names:  "access trust distrust open close suspend resume",
			},
			{
				Title:  "Migrate or fail over",
				Detail: cmdline.Named,
				Names:  "follow compare switch finish",
			},
			{Title: "Rarely needed", Detail: cmdline.OnRequest, Names: "forget"},
		},
		"cluster": {
			{Title: "Settings and versions", Names: "get set dump upgrade confirm"},
			{Title: "After a disaster", Names: "recover restore"},
		},
		"member": {
			{Title: "Maintain", Names: "list can-stop drain replace-address"},
			{Title: "Add and remove", Names: "token add remove"},
		},
		"cert": {
			{Title: "Issue", Names: "init node client token inspect"},
			{Title: "Revoke", Names: "revoke revoked unrevoke"},
		},
		"backup": {
			{Title: "Set up", Names: "configure show stop"},
			{Title: "Check and clean up", Names: "list verify lives settle purge"},
			{Title: "Read the past of keys", Names: "history get"},
		},
		"bench": {
			{Title: "Commands", Names: "keyspaces etcd"},
			{Title: "For the plain store of kv", Detail: cmdline.OnRequest, Names: "put get mixed"},
		},
		"offline": {
			{Title: "Commands", Names: "verify dump"},
			{Title: "Superseded by cluster restore", Detail: cmdline.OnRequest, Names: "save"},
		},
	},
	Flags: map[string][]cmdline.Group{
		"serve":        nodeFlags,
		"config print": append([]cmdline.Group{{Title: "Output", Names: "output"}}, nodeFlags...),
	},
}

// nodeFlags groups the flags that configure a node.
var nodeFlags = []cmdline.Group{
	{Title: "The node", Names: "node-id data listen advertise tls-dir zone config"},
	{Title: "The first start", Names: "bootstrap initial-cluster join join-token-file cluster"},
	{Title: "etcd clients", Names: "etcd-listen etcd-advertise etcd-passwords etcd-unsafe-plaintext"},
	{
		Title:  "TLS for etcd clients",
		Detail: cmdline.Named,
		Names:  "etcd-tls etcd-cert etcd-key etcd-cert-dir",
	},
	{Title: "Metrics and dashboard", Detail: cmdline.Named, Names: "http http-tls http-token-file"},
	{Title: "Logs", Detail: cmdline.Named, Names: "log-level log-format audit-log"},
	{Title: "Access without a credential", Detail: cmdline.OnRequest, Names: "unsafe-trust-local"},
	{
		Title: "Memory and timing", Detail: cmdline.OnRequest,
		Names: "memory heartbeat election-timeout drain-timeout cut-off-after tls-wait etcd-watch-progress-interval",
	},
	{
		Title: "Limits of the etcd port", Detail: cmdline.OnRequest,
		Names: "etcd-max-request-bytes etcd-max-txn-ops etcd-max-connections etcd-max-calls etcd-max-bytes",
	},
	{
		Title: "Limits of each keyspace", Detail: cmdline.OnRequest,
		Names: "etcd-keyspace-connections etcd-busy-write-time etcd-keyspace-requests etcd-keyspace-streams etcd-keyspace-watches etcd-keyspace-bytes",
	},
	{
		Title: "Snapshots and checks", Detail: cmdline.OnRequest,
		Names: "snapshot-threshold snapshot-chunk snapshot-rate scrub-interval check-interval",
	},
	{
		Title: "Details of the logs", Detail: cmdline.OnRequest,
		Names: "etcd-slow-request-threshold etcd-log-no-keys audit-log-size audit-log-files",
	},
	{Title: "Debugging and emergencies", Detail: cmdline.OnRequest, Names: "debug leave-closed start-empty"},
	{
		Title: "Superseded by cluster set", Detail: cmdline.OnRequest,
		Names: "replication etcd-auto-compaction-mode etcd-auto-compaction-retention etcd-keyspace-writes",
	},
	{Title: "The plain store of kv", Detail: cmdline.OnRequest, Names: "groups"},
}
