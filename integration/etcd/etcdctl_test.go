package etcd

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// clientLog matches the lines that etcd's client logs, which hold times and addresses.
var clientLog = regexp.MustCompile(`(?m)^\{"level".*\n`)

// transcript runs etcdctl and returns all that its user sees. What follows " < " is the input.
func transcript(t *testing.T, c *rig.Cluster, line string) string {
	args, input, _ := strings.Cut(line, " < ")
	cmd := rig.Etcdctl.Command(testContext(t), etcdctlArgs(c, strings.Fields(args)...)...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	out = clientLog.ReplaceAll(out, nil)
	if err != nil {
		return fmt.Sprintf("%s%v", out, err)
	}
	return string(out)
}

func TestEtcdctlSameAsEtcd(t *testing.T) { besideEachRelease(t, compareEtcdctl) }

func compareEtcdctl(t *testing.T, r release) {
	p := startPair(t, r)
	call[*pb.LeaseGrantResponse](p, pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{ID: 0xab, TTL: 3000})
	compare := func(fails bool, lines ...string) {
		for _, line := range lines {
			want := transcript(t, p.etcd.Cluster, line)
			p.wantSame(line, want, transcript(t, p.subject.Cluster, line))
			if strings.Contains(want, "exit status") != fails {
				t.Errorf("%s at etcd: %s", line, want)
			}
		}
	}
	compare(false,
		"put k1 c", "put k2 a --lease ab", "put k3 < b", "put k1 d --prev-kv", "put k2 e --ignore-lease",
		"put k3 --ignore-value --lease ab")
	if r >= etcd37 {
		compare(false, "get k --prefix --stream")
	}
	compare(false,
		"get k1 --rev 2", "get k1 k3 --consistency s",
		"get k2 --from-key --keys-only --limit 1",
		"get k --prefix --sort-by VALUE", "get k --prefix --sort-by MODIFY --order DESCEND --max-mod-rev 6 --limit 1",
		"get k --prefix --sort-by CREATE --min-create-rev 3 --max-create-rev 4 --min-mod-rev 7",
		"txn < value(\"k1\") = \"d\"\nmod(\"k2\") > \"1\"\n\nput k4 f\nget k --prefix\n\ndel k1\n\n",
		"txn < version(\"k1\") = \"9\"\n\nput k4 g\n\ndel k1\n\n",
		"lease list", "lease keep-alive --once ab", "lease revoke ab", "lease timetolive ab",
		"del k --prefix --prev-kv", "compaction 5 --physical", "alarm list", "alarm disarm",
		"lock --ttl 600 name echo held")
	compare(
		true,
		"get k1 --rev 4",
		"get k1 --rev 99",
		"compaction 5",
		"put k v --lease ab",
		"put k --ignore-value",
		"lease revoke ab",
		"watch k1 --rev 2",
	)
	compare(false,
		"user add root:secret", "user grant-role root root", "user add app:word", "role add app",
		"user grant-role app app",
		"role grant-permission app readwrite app/ --prefix", "auth enable", "put app/k v --user app:word",
		"user get app --detail --user root:secret")
	compare(true, "get app/k", "get k --user app:word", "get app/k --user app:wrong", "auth disable --user app:word")
}

func wantMatch(t *testing.T, line, got, pattern string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(got) {
		t.Errorf("%s printed %q, want a match of %s", line, got, pattern)
	}
}

// background starts a long-running command of etcdctl. await reads its output up to a line with
// the text.
func background(t *testing.T, c *rig.Cluster, line, input string) (await func(text string), interrupt func()) {
	cmd := rig.Etcdctl.Command(testContext(t), etcdctlArgs(c, strings.Fields(line)...)...)
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	_, err = fmt.Fprint(in, input)
	must(t, err)
	lines := bufio.NewScanner(out)
	await = func(text string) {
		t.Helper()
		for lines.Scan() {
			if strings.Contains(lines.Text(), text) {
				return
			}
		}
		t.Fatalf("%s ended without %q", line, text)
	}
	return await, func() { must(t, cmd.Process.Signal(os.Interrupt)) }
}

// TestEtcdctl runs the long-running commands, and those whose output differs between any two
// servers.
func TestEtcdctl(t *testing.T) {
	t.Parallel()
	c, other := startOne(t, subject), startOne(t, rig.Etcd)
	client := connect(t, rig.Default, c.Endpoints()...)
	watch, _ := background(t, c, "watch -i", "watch --prefix key\nprogress\n")
	watch("progress notify: 1")
	lease := strings.Fields(etcdctl(t, c, "lease", "grant", "3000"))[1]
	etcdctl(t, c, "put", "key", "watched", "--lease", lease)
	watch("watched")

	file := filepath.Join(t.TempDir(), "snapshot.db")
	for line, pattern := range map[string]string{
		"endpoint health --cluster":        `is healthy`,
		"endpoint hashkv":                  `, \d+`,
		"defrag":                           `Finished defragmenting`,
		"endpoint status -w fields":        `(?s)"Version" : "3\.7\..*"DBSize" : [1-9].*"Leader" : [1-9].*"RaftIndex" : [1-9]`,
		"member list":                      `, started, .*http://` + c.Members[0].Addr + `, false`,
		"auth status":                      `Authentication Status: false`,
		"lease timetolive --keys " + lease: `TTL\(3000s\), remaining\(\d{4}s\), attached keys\(\[key\]\)`,
		"get key --count-only -w fields":   `"Count" : 1`,
		"snapshot save " + file:            `Snapshot saved`,
	} {
		wantMatch(t, line, transcript(t, c, line), pattern)
	}

	saved, err := rig.Etcdutl.Run(testContext(t), "snapshot", "status", file, "-w", "json")
	must(t, err)
	wantMatch(t, "snapshot status", saved, `"revision":2,`)

	first, resign := background(t, c, "elect office first", "")
	first("first")
	second, _ := background(t, c, "elect office second", "")
	awaitKeys(t, client, "office/", 2)
	resign()
	second("second")

	background(t, c, "make-mirror --prefix key "+other.Members[0].Addr, "")
	mirror := connect(t, rig.Default, other.Endpoints()...)
	awaitKeys(t, mirror, "key", 1)
	put(t, client, "key2", "mirrored")
	awaitKeys(t, mirror, "key", 2)
}

// TestEtcdctlIsReferred: what concerns the whole cluster is refused, and the error names flotilla's
// own command.
func TestEtcdctlIsReferred(t *testing.T) {
	onlyFlotilla(t)
	t.Parallel()
	c := startOne(t, subject)
	urls := " --peer-urls http://" + c.Members[0].Peer
	for _, line := range []string{
		"member add new" + urls, "member update 1" + urls, "member remove 1", "member promote 1", "move-leader 1",
		"downgrade validate 3.6",
	} {
		wantMatch(t, line, transcript(t, c, line), `(?s)flotilla.*exit status`)
	}
}
