package keyspace

import (
	"strings"
	"testing"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
)

func TestKeyspaceShowTellsOfTheWriteRate(t *testing.T) {
	for _, c := range []struct {
		rate         ops.WriteRate
		refused      int64
		row, advised string
	}{
		{ops.WriteRate{}, 0, "", ""},
		{ops.WriteRate{Limit: 1 << 20, Waits: 1, WaitUS: 80e3}, 0, "write rate 1MiB/s; no write waits", ""},
		{
			ops.WriteRate{Limit: 1 << 20, FromCluster: true, Waits: 10, WaitUS: 3e6},
			282,
			"write rate 1MiB/s, from the cluster; writes wait 0.30 s; 282 refused", "2MiB/s",
		},
		{ops.WriteRate{Limit: 16 << 10, Waits: 1, WaitUS: 7e6}, 0, "write rate 16KiB/s; writes wait 7.00 s", "1MiB/s"},
		{ops.WriteRate{Limit: 1 << 30, Waits: 1, WaitUS: 2e6}, 0, "write rate 1GiB/s; writes wait 2.00 s", "off"},
	} {
		var k protocol.KeyspaceStatus
		k.Usage.Refused.Rate = c.refused
		table := &shell.Table{}
		addWriteRate(table, k, c.rate)
		if row := strings.Join(strings.Fields(table.String()), " "); row != c.row {
			t.Errorf("the row is %q, want %q", row, c.row)
		}
		_, advised, _ := strings.Cut(writeRateAdvice("shop", c.rate), "flotilla keyspace set shop write-rate ")
		if advised != c.advised {
			t.Errorf("the advice is %q, want %q", advised, c.advised)
		}
	}
}
