//go:build e2e && upgrade

package integration

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/internal/format/mvccwire"
)

// buildWithNovelSetting builds the program with a further setting, as a developer would who copies
// audit-writes and forgets the table of levels. Two operations of keyspaces are made to miss that
// table, so that they count as new too.
func buildWithNovelSetting(t *testing.T) string {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, replaced := t.TempDir(), map[string]string{}
	const novelSetting = `{Name: "novel", Scope: Keyspace,
		value: boolValue("novel", wordOff, wordOn, func(w *catalog.GroupSettings) *bool { return &w.Novel })},`
	for file, edits := range map[string]map[string]string{
		"../internal/format/level/lookup.go": {
			"op != 0 &&": fmt.Sprintf("op != 0 && op != %d && op != %d &&", mvccwire.OpDeleteRange, mvccwire.OpSetQuota),
		},
		"../catalog/settings.go": {
			"AuditWrites bool": "AuditWrites, Novel bool",
			"== o.AuditWrites": "== o.AuditWrites && w.Novel == o.Novel",
		},
		"../internal/admin/tenant/settings/table.go": {
			"var table = []*Setting{": "var table = []*Setting{" + novelSetting,
		},
	} {
		content, err := os.ReadFile(file)
		must(err)
		source := string(content)
		for before, after := range edits {
			if !strings.Contains(source, before) {
				t.Fatalf("%s no longer contains %q, which this test replaces", file, before)
			}
			source = strings.ReplaceAll(source, before, after)
		}
		replaced[file] = filepath.Join(dir, filepath.Base(filepath.Dir(file))+"-"+filepath.Base(file))
		must(os.WriteFile(replaced[file], []byte(source), 0o600))
	}

	overlay, err := json.Marshal(fields{"Replace": replaced})
	must(err)
	must(os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600))
	build := exec.CommandContext(
		t.Context(),
		"go",
		"build",
		"-overlay",
		filepath.Join(dir, "overlay.json"),
		"-o",
		dir,
		"../cmd/flotilla",
	)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return filepath.Join(dir, "flotilla")
}

// An older node cannot read the command of a new setting, and would take group 0 out of service.
func TestNewSettingIsRefusedBesideOlderNodes(t *testing.T) {
	c := startOlderKeyspaceCluster(t, 3)
	novel, k := buildWithNovelSetting(t), c.newKeyspace(t, "team")
	atNode1 := func(want string, args ...string) {
		t.Helper()
		c.surveysAll(t, 1)
		_, err := run(novel, append(args, "--endpoints", c.nodes[0].Peer, "--tls-dir", c.AdminCertificate())...)
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Fatalf("got %v, want %q", err, want)
		}
	}
	set := []string{"keyspace", "set", k.name, "novel", "on"}
	finalize := []string{"cluster", "upgrade", "--finalize"}
	c.changeProgram(t, 1, novel)
	c.lead(t, 0, 1)
	atNode1("flotilla cluster upgrade --finalize", set...)
	c.lead(t, k.group, 2) // so the proposer has to refuse
	_, err := callEtcd(t.Context(), c.nodes[0].etcd, k.name, "", "kv/deleterange", fields{"key": []byte("k")})
	if !strings.Contains(fmt.Sprint(err), "--finalize") {
		t.Fatalf("a new operation at the etcd port: %v", err)
	}

	atNode1("nodes 2, 3", finalize...)
	atNode1("<nil>", "keyspace", "set", k.name, "audit-writes", "on")
	for id := 2; id <= 3; id++ {
		c.lead(t, 0, id)
		c.surveysAll(t, id)
		c.changeProgram(t, id, novel)
	}

	atNode1("flotilla cluster upgrade --finalize", set...)
	// only the leader checks this one
	atNode1("--finalize", "keyspace", "quota", k.name, "1GiB", "--timeout", "8s")
	atNode1("<nil>", finalize...)
	atNode1("<nil>", "keyspace", "quota", k.name, "1GiB")
	atNode1("<nil>", set...)
}
