package keyspaces

import (
	"strings"
	"testing"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/peerrpctest"
	"flotilla/mvcc/watch"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/internal/pace"
)

// Other versions rely on these bytes. historywire_test.go has those of a history.
func TestCallsKeepTheirBytes(t *testing.T) {
	none := peerrpc.None{}
	peerrpctest.Golden(
		t,
		headroomService,
		"flotilla.room",
		none,
		"",
		diskReport{-5, map[flotilla.GroupID]int64{7: 1 << 20}},
		"090780808001",
	)
	peerrpctest.Golden(
		t,
		fitService,
		"keyspace.fit",
		fitRequest{7, [][]byte{{1}}},
		"920791c40101",
		fitReply{true, []int64{2}},
		"92c39102",
	)
	peerrpctest.Golden(t, indexService, "keyspace.index", 300, "cd012c", 7, "07")
	peerrpctest.Golden(t, recentService, "keyspace.recent", []byte("a"), "61", protocol.KeyspaceHistory{
		Steps:  []protocol.Load{{Reads: 1, Writes: 2}},
		Events: []protocol.KeyspaceEvent{{UnixMS: 300, Code: "c", Text: "t"}},
	}, "9291990102000000000000009193cd012ca163a174")
	peerrpctest.Golden(t, historyService, "keyspace.history",
		historyRequest{7, 4, true, true, 300, 2, ""}, "080710041801200128ac023002", []byte{8, 4}, "0804")
	peerrpctest.Golden(t, historyService, "keyspace.history",
		historyRequest{group: 7, from: 4, ranges: encodeRanges([]watch.Range{{Key: "a", End: "b", From: 5}}, 4)},
		"080710043a080a01611201621805", []byte{8, 4}, "0804")

	peerrpctest.Golden(t, creditService, "keyspace.credit",
		creditRequest{7, pace.Request{Wanted: 1, Lacking: 2}}, "93070102", pace.Grant{Credit: 3, Lacking: 4}, "920304")
	peerrpctest.Golden(t, renewService, "keyspace.renew",
		renewRequest{7, [][]byte{{1, 2}}}, "920791c4020102", renewReply{[][]byte{{3}, nil}}, "9192c40103c0")
	for reply, left := range map[string]*uint64{"": nil, "00": new(uint64(0)), "ce3b9aca00": new(uint64(1e9))} {
		peerrpctest.Golden(
			t,
			timeToLiveService,
			"keyspace.ttl",
			leaseRequest{7, -2},
			"9207cffffffffffffffffe",
			left,
			reply,
		)
	}

	lockKey := mvccwire.KeyValue{Key: []byte("k"), CreateRevision: 2, ModRevision: 3, Version: 1, Lease: 7}
	for reply, abandoned := range map[string]bool{"": false, "01": true} {
		peerrpctest.Golden(
			t,
			lockAbandonedService,
			"keyspace.claim",
			lockKey,
			"0a016b1002180320013007",
			abandoned,
			reply,
		)
	}

	handle := exportHandle{1, 1 << 63, 1 << 16, 2}
	handleHex := "9401cf8000000000000000ce0001000002"
	peerrpctest.Golden(t, exportService, "keyspace.export", 300, "cd012c", handle, handleHex)
	peerrpctest.Golden(t, staleExportService, "keyspace.export.remains", 300, "cd012c", handle, handleHex)
	peerrpctest.Golden(
		t,
		exportChunkService,
		"keyspace.export.read",
		chunkRequest{7, 300},
		"9207cd012c",
		[]byte{1, 2},
		"0102",
	)
	peerrpctest.Golden(t, usersService, "keyspace.users", usersRequest{7, true}, "9207c3", []byte{1, 2}, "0102")
	peerrpctest.Golden(t, logEndService, "keyspace.log-end", 300, "cd012c", logEnd{2, 9}, "920209")
	peerrpctest.Golden(
		t,
		progressService,
		"keyspace.standing",
		300,
		"cd012c",
		replicaProgress{9, 300, 1 << 20},
		"9309cd012cce00100000",
	)

	peerrpctest.Golden(t, copyService, "keyspace.copy",
		copyRequest{7, "b", 300}, "9307a162cd012c",
		flotilla.Imported{Group: 8, Revision: 300, Notes: []string{"n"}}, "9308cd012c91a16e")
	peerrpctest.Golden(t, hashService, "keyspace.hash",
		300, "cd012c", flotilla.StateHash{Group: 7, Index: 9, Sum: [32]byte{1, 2}},
		"930709c4200102"+strings.Repeat("00", 30))
	peerrpctest.Golden(t, limitsService, "keyspace.limits", none, "", &RequestLimits{1 << 16, 128}, "92ce00010000cc80")
	peerrpctest.Golden(t, hostsService, "keyspace.hosts", none, "", hostsReply{[]string{"a.b"}}, "9191a3612e62")
	peerrpctest.Golden(t, retireService, "keyspace.retire", 300, "cd012c", none, "")
}
