package bench

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"flotilla/integration/peers/system"
)

// The benchmark compares Raft libraries under several loads, and a shape describes one load. These
// are the kinds of shapes. The busy groups of a shape are those that get requests.
const (
	kindWrite    = "write"    // clients write at the leader
	kindFollower = "follower" // clients write at another node
	kindRead     = "read"     // clients read at the leader
	kindIdle     = "idle"     // no client sends requests
	// In kindWake, one client writes twice to each of the busy groups, after an idle time.
	kindWake = "wake"
)

var kinds = []string{kindWrite, kindFollower, kindRead, kindIdle, kindWake}

// allShapes is the default list of shapes, in the syntax of parseShapes. Shapes with the same
// setup run on one cluster, one after the other. The idle ones among them come first, so that no
// earlier load affects them.
const allShapes = "write,follower,write/clients=16,write/clients=256,follower/clients=256,write/clients=1024," +
	"read,read/clients=256,write/groups=16/clients=1024," +
	"idle/groups=10,idle/groups=64,write/groups=64/clients=1024,write/groups=100/clients=1024," +
	"idle/groups=1000,write/groups=1000/clients=1024," +
	"idle/groups=10000,wake/groups=10000/busy=100,write/groups=10000/busy=100/clients=1024,write/groups=10000/clients=10000"

// shape describes one load: the cluster has Groups groups, of which Busy get requests from Clients
// clients. Client i uses group i modulo Busy. If Disk is not 0, each node has ext4 on a simulated
// device whose writes take that many milliseconds (package slowdisk).
type shape struct {
	Kind                        string
	Groups, Busy, Clients, Disk int
}

// setup is the part of a shape that is fixed when a cluster starts.
type setup struct{ groups, disk int }

func (s shape) setup() setup { return setup{s.Groups, s.Disk} }

// parseShapes reads a list such as "write,read/groups=64/busy=8/clients=256". By default a shape
// has one group and one client, and all its groups are busy.
func parseShapes(list string) (shapes []shape, err error) {
	for text := range strings.SplitSeq(list, ",") {
		parts := strings.Split(text, "/")
		s := shape{Kind: parts[0], Groups: 1, Clients: 1}
		if !slices.Contains(kinds, s.Kind) {
			return nil, fmt.Errorf("shape %q: it must begin with one of %v", text, kinds)
		}

		fields := map[string]*int{"groups": &s.Groups, "busy": &s.Busy, "clients": &s.Clients, "disk": &s.Disk}
		for _, part := range parts[1:] {
			name, value, _ := strings.Cut(part, "=")
			n, err := strconv.Atoi(value)
			if fields[name] == nil || err != nil || n < 1 {
				return nil, fmt.Errorf("shape %q: %q does not set groups, busy, clients or disk above 0", text, part)
			}
			*fields[name] = n
		}

		s.Busy = cmp.Or(s.Busy, s.Groups)
		if s.Busy > s.Groups {
			return nil, fmt.Errorf("shape %q: more busy groups than groups", text)
		}
		shapes = append(shapes, s)
	}
	return shapes, nil
}

// String returns the shortest text that parses to s.
func (s shape) String() string {
	text := s.Kind
	if s.Groups > 1 {
		text += fmt.Sprint("/groups=", s.Groups)
	}
	if s.Busy < s.Groups {
		text += fmt.Sprint("/busy=", s.Busy)
	}
	if s.Clients > 1 {
		text += fmt.Sprint("/clients=", s.Clients)
	}
	if s.Disk > 0 {
		text += fmt.Sprint("/disk=", s.Disk)
	}
	return text
}

// suits reports whether the library sys can run the shape. Some libraries run only one group, and
// some do not forward writes from a follower to the leader.
func (s shape) suits(sys system.System) bool {
	return (s.Groups == 1 || sys.ManyGroups) && (s.Kind != kindFollower || sys.Forwards)
}

// baseline returns the simpler shape with which the results of s are compared, or s itself if there
// is none:
//   - Writes at a follower are compared with writes at the leader.
//   - A cluster in which only some groups are busy is compared with one that has only those groups.
//   - Otherwise, many groups are compared with one group.
func (s shape) baseline() shape {
	switch {
	case s.Kind == kindFollower:
		s.Kind = kindWrite
	case s.Busy < s.Groups:
		s.Groups = s.Busy
	default:
		s.Groups, s.Busy = 1, 1
	}
	return s
}
