package server

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/causes"
	"flotilla/raft/wire"
)

func asideFolder(number int, groups ...ops.AsideGroup) ops.Aside {
	return ops.Aside{Path: fmt.Sprint("aside/", number), Kind: ops.AsideFolder, Bytes: 1 << 30, Groups: groups}
}

func TestFindingAboutDataThatIsSetAside(t *testing.T) {
	view := &catalog.View{Identity: catalog.Identity{NodeID: 2}}
	view.Names = []catalog.Keyspace{{Name: "taken-aside-2-1", Group: 9}}
	one := func(name string, status ops.AsideStatus) []ops.Aside {
		return []ops.Aside{asideFolder(1, ops.AsideGroup{ID: 5, Keyspace: name, Status: status})}
	}
	var tenants []ops.AsideGroup
	for id := range flotilla.GroupID(1000) {
		name := fmt.Sprint("tenant-", id)
		tenants = append(tenants, ops.AsideGroup{ID: id, Keyspace: name, Status: ops.AsideContinued})
	}
	lost := ops.AsideGroup{ID: 1001, Keyspace: "lost", Status: ops.AsideNoReplica}
	longName := strings.Repeat("x", 63)

	for name, c := range map[string]struct {
		items             []ops.Aside
		listErr           error
		rebuilding        bool
		level, text, next string
	}{
		"a rejoin": {
			items: one("shop", ops.AsideContinued), level: "warning",
			text: "node 2 has set 1.0 GiB aside in folder aside/1; " +
				"the cluster knows of no lost write of keyspace shop, but cannot rule one out",
			next: "`flotilla aside save aside/1 aside-2-1.snap --node 2` and " +
				"`flotilla keyspace restore shop --from aside-2-1.snap --as shop-aside-2-1`",
		},
		"a recovery": {
			items: one("shop", ops.AsideReplaced), level: "warning",
			text: "may lack writes of keyspace shop",
		},
		"an unknown keyspace": {
			items: one("shop", ops.AsideUnknown), level: "fault",
			text: "has never known keyspace shop",
		},
		"a rebuild without space": {
			items: one("shop", ops.AsideContinued), rebuilding: true, level: "fault",
			text: "its rebuild may not finish", next: "enlarge the disk",
		},
		"many tenants": {
			items: []ops.Aside{asideFolder(1, tenants...), asideFolder(2, lost)}, level: "fault",
			text: "has no replica of keyspace lost", next: "restore lost --from aside-2-2.snap",
		},
		"many tenants in one folder": {
			items: []ops.Aside{asideFolder(1, tenants...)}, level: "warning",
			next: "with another --as, for tenant-1, tenant-2, tenant-3, tenant-4, tenant-5 and 994 more; ",
		},
		"a name that is taken": {items: one("taken", ops.AsideDeleted), level: "warning", next: "--as taken-aside-2-1-2`"},
		"a long name": {
			items: one(longName, ops.AsideReplaced), level: "warning",
			next: "--as " + longName[:53] + "-aside-2-1`",
		},
		"an embedder's group": {items: one("", ops.AsideNoReplica), level: "fault", text: "of group 5", next: "--files`"},
		"an unread folder": {
			items: []ops.Aside{{Path: "aside/1", Kind: ops.AsideFolder, Problem: "EIO"}}, level: "warning",
			text: "may lack what is unread",
		},
		"an unread list": {listErr: errors.New("EIO"), level: "warning", text: "cannot list"},
	} {
		found := asideReport{view: view, rebuilding: c.rebuilding, freeBytes: 2 << 30}.findings(c.items, c.listErr)
		if len(found) != 1 {
			t.Errorf("%s: got %v", name, found)
			continue
		}
		f := found[0]
		fits := len(f.Text) <= protocol.MaxTextBytes && len(f.Next) <= protocol.MaxTextBytes
		if f.Level != c.level || !strings.Contains(f.Text, c.text) || !strings.Contains(f.Next, c.next) || !fits {
			t.Errorf("%s: got a %s\n%s\n%s", name, f.Level, f.Text, f.Next)
		}
	}

	single := []ops.Aside{{Path: "diverged/1.txt", Kind: ops.AsideDiverged}}
	if found := (asideReport{view: view}).findings(single, nil); len(found) > 0 {
		t.Errorf("a file that has a finding of its own gives %v", found)
	}
}

// asideFinding returns the finding of a node about its folders.
func asideFinding(node wire.NodeID, rebuilding bool, folders ...ops.Aside) protocol.Finding {
	view := &catalog.View{Identity: catalog.Identity{NodeID: node}}
	return asideReport{view: view, rebuilding: rebuilding}.findings(folders, nil)[0]
}

// A text that is too long is cut, which could turn "--node 12" into "--node 1".
func TestAdviceDiscardsOnlyTheFolderThatItHasSaved(t *testing.T) {
	for _, name := range []string{"", "shop", strings.Repeat("x", 63)} {
		for _, node := range []wire.NodeID{2, wire.MaxNodeID} {
			for _, rebuilding := range []bool{false, true} {
				worst := ops.AsideGroup{ID: 5, Keyspace: name, Status: ops.AsideNoReplica}
				other := ops.AsideGroup{ID: 6, Keyspace: "other", Status: ops.AsideContinued}
				next := asideFinding(node, rebuilding, asideFolder(1, other), asideFolder(12, worst, other)).Next

				check, rest, _ := strings.Cut(next, "the folder may go once")
				saves := strings.Contains(check, "`flotilla aside save aside/12 ")
				discards := strings.HasSuffix(rest, fmt.Sprintf("`flotilla aside discard aside/12 --node %d`", node))
				restores := strings.Contains(check, "keyspace restore") && strings.Contains(check, "repeat")
				if name != "" && node == 2 && !restores {
					t.Errorf("the advice does not restore each keyspace: %s", next)
				}
				if !saves || !strings.Contains(check, "look") || !discards || len(next) > protocol.MaxTextBytes {
					t.Errorf("the advice has %d bytes: %s", len(next), next)
				}
			}
		}
	}
}

func TestAdviceDiscardsNoFolderThatIsUnread(t *testing.T) {
	for _, groups := range [][]ops.AsideGroup{nil, {{ID: 5, Keyspace: "shop", Status: ops.AsideContinued}}} {
		folder := asideFolder(1, groups...)
		folder.Problem = "EIO"
		next := asideFinding(2, true, folder).Next
		if strings.Contains(next, "discard") || !strings.Contains(next, "keep the folder") {
			t.Errorf("the advice is: %s", next)
		}
	}
}

// A keyspace also has the status "replaced" after `keyspace set-aside`.
func TestHeadlineAboutAFolderIsShortAndBlamesNothing(t *testing.T) {
	folder := asideFolder(1,
		ops.AsideGroup{ID: 5, Keyspace: "shop", Status: ops.AsideReplaced},
		ops.AsideGroup{ID: 6, Keyspace: "billing", Status: ops.AsideContinued},
		ops.AsideGroup{ID: 1, Status: ops.AsideContinued},
	)
	found := []protocol.Finding{asideFinding(2, false, folder), asideFinding(3, false, folder)}
	if text := found[0].Text; !strings.Contains(text, "billing") || strings.Contains(text, "recovery") {
		t.Errorf("the text is: %s", text)
	}

	cause := causes.Of(&protocol.Status{Findings: found}).Causes[0]
	const headline = "Node 2 has set 1.0 GiB aside in folder aside/1; the cluster may lack writes of keyspace shop"
	if cause.Text != headline+" (and 1 more like it)" {
		t.Errorf("the headline is: %s", cause.Text)
	}
	if !strings.HasSuffix(cause.Next, "; likewise for shop in aside/1 of node 3") {
		t.Errorf("the advice is: %s", cause.Next)
	}
}
