package app

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
)

// printed returns what a command line prints. It must succeed.
func printed(t *testing.T, words ...string) string {
	t.Helper()
	var out strings.Builder
	code := run(append([]string{"flotilla"}, words...), &shell.Shell{
		Out:     &out,
		Err:     &out,
		Version: versionInfo(Release),
	})
	if code != exit.OK {
		t.Errorf("%q: exit %d: %s", words, code, &out)
	}
	return out.String()
}

// refusal returns what a wrong command line prints for people.
func refusal(t *testing.T, line string) string {
	t.Helper()
	var out strings.Builder
	code := run(strings.Fields("flotilla "+line), &shell.Shell{Out: &out, Err: &out, Terminal: true})
	if code != exit.Usage {
		t.Errorf("%s: exit %d: %s", line, code, &out)
	}
	return out.String()
}

func TestWordsOfEtcdAreAnsweredWithOurs(t *testing.T) {
	t.Chdir(t.TempDir())
	err := os.WriteFile("etcd.yaml", []byte("name: a\nlog-level: info\nlisten-client-urls: http://a:2379\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}

	for line, want := range map[string]string{
		"serve --listen-client-urls http://a:2379":             "-> etcd's --listen-client-urls: use --etcd-listen,",
		"serve --name=a --log-level info --listen-peer-urls x": "from 1\n     etcd's --listen-peer-urls: use --listen,",
		"serve --peer-crl-file x":                              "flotilla cert revoke",
		"serve --config etcd.yaml":                             "from 1\n     etcd's listen-client-urls: use etcd-listen,",
		"dev --listen-client-urls x":                           "these flags are for flotilla serve",
		"--data-dir x":                                         "flotilla serve\n     etcd's --data-dir: use --data,",
		"etcd --listen-client-urls x":                          "use --etcd-listen,",

		"etcd get a --cacert x":           "use --tls-dir,",
		"member list -w table":            "etcd's -w: use --output",
		"etcd get a --print-value-only":   "use --output raw",
		"kv get a --prefix":               "flotilla etcd get --prefix",
		"endpoint health":                 "flotilla health",
		"etcd endpoint status":            "flotilla keyspace show",
		"defrag":                          "files shrink by themselves",
		"alarm list":                      "flotilla status",
		"member update 1":                 "flotilla member replace-address",
		"etcd snapshot save x":            "flotilla keyspace export",
		"etcd lease timetolive 1":         "use etcdctl",
		"member lst":                      "did you mean flotilla member list?",
		"keyspace create a --name b":      "see: flotilla keyspace create --help",
		"serve --snapshot-rat 1":          "did you mean --snapshot-rate?",
		"serve --lisen a:1 --data-dir x":  "did you mean --listen?",
		"kubernets":                       "did you mean flotilla kubernetes?",
		"tenant create a":                 "did you mean flotilla keyspace?",
		"--log-level info serve":          "flags follow the command",
		"etcd --keyspace team-a get name": "flags follow the subcommand",
	} {
		if got := refusal(t, line); !strings.Contains(got, want) {
			t.Errorf("%s: want %q in:\n%s", line, want, got)
		}
	}
}

func TestDeletedCommandsNameTheirReplacement(t *testing.T) {
	for line, want := range map[string]string{
		"put a 1":                     "flotilla etcd put; for the plain store: flotilla kv put",
		"set a 1":                     "flotilla etcd put;",
		"get a --prefix":              "flotilla etcd get;",
		"del a":                       "flotilla etcd del;",
		"scan a":                      "flotilla kv scan",
		"snapshot restore a --data b": "flotilla cluster restore --from FILE",
		"help snapshot restore":       "flotilla keyspace import",
		"backup assemble a":           "flotilla cluster restore --from LOCATION",
		"group recover --dry-run":     "flotilla cluster recover",
	} {
		if got := refusal(t, line); !strings.Contains(got, want) {
			t.Errorf("%s: want %q in:\n%s", line, want, got)
		}
	}
}

// The file has the flags that the help of etcd 3.7 lists. Each is ours too, or gets advice that
// names only what exists.
func TestEveryFlagOfEtcdHasAnAnswer(t *testing.T) {
	theirs, err := os.ReadFile("testdata/etcd-flags.txt")
	if err != nil {
		t.Fatal(err)
	}

	root := program()
	advice := regexp.MustCompile(`: use (--[\w-]+)|: flotilla (.*)`)
	for flag := range strings.FieldsSeq(string(theirs)) {
		if lookUpCommandLine(root, []string{"serve", flag}) == nil {
			continue
		}
		got := refusal(t, "config print "+flag)
		if !strings.Contains(got, "-> etcd's "+flag+": ") {
			t.Errorf("%s has no answer: %s", flag, got)
		}
		for _, m := range advice.FindAllStringSubmatch(got, -1) {
			if m[1] != "" {
				m[2] = "serve " + m[1]
			}
			if err := lookUpCommandLine(root, strings.Fields(m[2])); err != nil {
				t.Errorf("the answer to %s: %v", flag, err)
			}
		}
	}
}

func TestVariablesOfEtcdAreNamedAtANode(t *testing.T) {
	t.Setenv("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379")
	// Kubernetes sets this for a service named etcd-discovery
	t.Setenv("ETCD_DISCOVERY_SERVICE_HOST", "10.0.0.1")
	got := printed(t, "config", "print", "--node-id", "1")
	if !strings.Contains(got, "ETCD_LISTEN_CLIENT_URLS is etcd's variable and is ignored: use FLOTILLA_ETCD_LISTEN,") ||
		strings.Contains(got, "DISCOVERY") {
		t.Error(got)
	}
	if got := printed(t, "version"); strings.Contains(got, "ETCD_") {
		t.Error(got)
	}
}
