package etcd

import (
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// method is one RPC of etcd's API. It has either unary or stream.
type method struct {
	// name is gRPC's, as in "/etcdserverpb.KV/Put".
	name string
	// paths are those of the JSON gateway, which translates with the types of request and response.
	paths             []string
	request, response proto.Message

	unary  func(c *call, request []byte) (encoded, error)
	stream func(c *call) error

	// writes refuses the method to read-only certificates.
	writes bool
	// waits marks a unary method that may block for long. It is counted and ended like a stream.
	waits bool
	// ofNode marks a method that needs no keyspace.
	ofNode bool
}

// services returns every method that is served.
func services() []method {
	return slices.Concat(
		kvMethods,
		leaseMethods, lockMethods, electionMethods,
		watchMethods,
		maintenanceMethods, snapshotMethods,
		clusterMethods,
		authMethods(),
		healthMethods,
	)
}

// lasts reports whether a call of m can last for as long as its client likes.
func (m *method) lasts() bool { return m.stream != nil || m.waits }

// encoded is a protobuf message in parts. They must not change once they are sent.
type encoded [][]byte

func (e encoded) size() (n int) {
	for _, part := range e {
		n += len(part)
	}
	return n
}

func encode(m proto.Message) (encoded, error) {
	b, err := proto.Marshal(m)
	return encoded{b}, err
}

// maxDepth bounds how deep messages nest. A transaction within a transaction takes two levels.
const maxDepth = 512

func decode(b []byte, m proto.Message) error {
	if err := (proto.UnmarshalOptions{RecursionLimit: maxDepth}).Unmarshal(b, m); err != nil {
		return malformed(err)
	}
	return nil
}

func malformed(err error) error {
	return status.Errorf(codes.InvalidArgument, "flotilla: malformed message: %v", err)
}
