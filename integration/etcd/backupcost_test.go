//go:build manual

package etcd

import (
	"crypto/rand"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The same load runs without and with a backup, twice in turn.
func TestCostOfBackup(t *testing.T) {
	const period = 20 * time.Second
	f := startFleet(t, rig.Options{Nodes: 3}, 1000)
	writers, disconnect := f.connect(f.names, f.Members)
	defer disconnect()
	defer f.keepWriting(writers, time.Second/3)()

	var perCommand [2]float64
	for round := range 4 {
		if round%2 == 1 {
			f.admin("backup", "configure", "--to", filepath.Join(t.TempDir(), "bucket"))
			testbed.Sleep(t.Context(), 6*time.Second) // the first bases
		} else {
			f.admin("backup", "stop")
		}
		spent := f.total(period, "process_cpu_seconds_total", "flotilla_applied_commands_total", requestsMetric)
		perCommand[round%2] += spent[0] / spent[1]
		t.Logf("backup %v: %.1f s of processor time, %.0f commands applied, %.0f requests in %v",
			round%2 == 1, spent[0], spent[1], spent[2], period)
	}

	f.admin("backup", "stop")
	more := 100 * (perCommand[1]/perCommand[0] - 1)
	t.Logf("with the backup, a command takes %.1f %% more processor time", more)
	if more > 15 {
		t.Error("that is over 15 %")
	}
}

func TestBackupAtRest(t *testing.T) {
	f := startFleet(t, rig.Options{Nodes: 3}, 0)
	for batch := range 20 {
		args := []string{"keyspace", "create"}
		for i := range 500 {
			args = append(args, fmt.Sprint("k", batch*500+i))
		}
		f.admin(args...)
	}
	f.admin("backup", "configure", "--to", filepath.Join(t.TempDir(), "bucket"))
	t.Logf("the first bases of 10,000 keyspaces took %.0f requests", f.total(25*time.Second, requestsMetric)[0])
	if n := f.total(30*time.Second, requestsMetric)[0]; n != 0 {
		t.Errorf("%.0f requests at rest", n)
	}
	f.admin("backup", "list", "k9999")
}

func TestTimeOfRestoreAndCopy(t *testing.T) {
	f := startFleet(t, rig.Options{Nodes: 3}, 1)
	writers, disconnect := f.connect(f.names, f.Members)
	defer disconnect()
	f.admin("backup", "configure", "--to", filepath.Join(t.TempDir(), "bucket"))
	for batch := range 1024 {
		var txn pb.TxnRequest
		for i := range 100 {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "key-%d-%d", batch, i), Value: make([]byte, 1024)}
			_, _ = rand.Read(put.Value) // it never fails
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		_, err := writers[0].kv.Txn(testContext(t), &txn)
		must(t, err)
	}

	f.admin("backup", "verify", "k0")
	for _, args := range [][]string{{"keyspace", "copy", "k0", "twin"}, {"keyspace", "restore", "k0", "--yes"}} {
		began := time.Now()
		f.admin(args...)
		t.Logf("%s of 100 MiB in 102,400 keys: %v", args[1], time.Since(began))
		if time.Since(began) > 10*time.Second {
			t.Error("that is over 10 s")
		}
	}
}
