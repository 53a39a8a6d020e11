package etcd

import (
	"cmp"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// lockMessages describes the protobuf messages of etcd's Lock and Election services. Their
// generated Go types are in etcd's server module, which flotilla does not import. So the JSON
// gateway builds these messages dynamically from this table, and the handlers encode and decode
// them by hand, with the functions below.
//
// Each field is given as "type name", and the fields are numbered from 1. The descriptions are not
// put into protobuf's global registry, so they cannot clash with etcd's types in a program that
// links those too.
var lockMessages = describeMessages(map[string][]string{
	"LockRequest":      {"bytes name", "int64 lease"},
	"LockResponse":     {"etcdserverpb.ResponseHeader header", "bytes key"},
	"UnlockRequest":    {"bytes key"},
	"UnlockResponse":   {"etcdserverpb.ResponseHeader header"},
	"CampaignRequest":  {"bytes name", "int64 lease", "bytes value"},
	"CampaignResponse": {"etcdserverpb.ResponseHeader header", "LeaderKey leader"},
	"LeaderKey":        {"bytes name", "bytes key", "int64 rev", "int64 lease"},
	"LeaderRequest":    {"bytes name"},
	"LeaderResponse":   {"etcdserverpb.ResponseHeader header", "mvccpb.KeyValue kv"},
	"ProclaimRequest":  {"LeaderKey leader", "bytes value"},
	"ProclaimResponse": {"etcdserverpb.ResponseHeader header"},
	"ResignRequest":    {"LeaderKey leader"},
	"ResignResponse":   {"etcdserverpb.ResponseHeader header"},
})

func describeMessages(messages map[string][]string) protoreflect.MessageDescriptors {
	file := &descriptorpb.FileDescriptorProto{Name: new("flotilla/lock.proto"), Syntax: new("proto3")}
	for _, imported := range []proto.Message{&pb.ResponseHeader{}, &mvccpb.KeyValue{}} {
		file.Dependency = append(file.Dependency, imported.ProtoReflect().Descriptor().ParentFile().Path())
	}

	for name, fields := range messages {
		message := &descriptorpb.DescriptorProto{Name: &name}
		for i, field := range fields {
			kind, name, _ := strings.Cut(field, " ")
			f := &descriptorpb.FieldDescriptorProto{Name: &name, Number: new(int32(i + 1))}
			switch kind {
			case "bytes":
				f.Type = descriptorpb.FieldDescriptorProto_TYPE_BYTES.Enum()
			case "int64":
				f.Type = descriptorpb.FieldDescriptorProto_TYPE_INT64.Enum()
			default:
				f.Type = descriptorpb.FieldDescriptorProto_TYPE_MESSAGE.Enum()
				f.TypeName = new("." + kind)
			}
			message.Field = append(message.Field, f)
		}
		file.MessageType = append(file.MessageType, message)
	}

	described, err := protodesc.NewFile(file, protoregistry.GlobalFiles)
	if err != nil {
		panic(err) // the table is wrong
	}
	return described.Messages()
}

// emptyMessage returns a new message of the named type, for the JSON gateway. It uses etcd's
// generated type if there is one, and otherwise the description in lockMessages.
func emptyMessage(name protoreflect.Name) proto.Message {
	generated, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName("etcdserverpb").Append(name))
	if err == nil {
		return generated.New().Interface()
	}
	return dynamicpb.NewMessage(lockMessages.ByName(name))
}

// campaignRequest is a decoded CampaignRequest. A LockRequest, an UnlockRequest and a LeaderRequest
// have the same layout as its first one or two fields, so they are decoded into this type too. For
// an UnlockRequest, name is the key.
type campaignRequest struct {
	name  []byte
	lease int64
	value []byte
}

// readCampaign decodes a campaignRequest. mvccwire.Decode stores each field of a message at the
// index of the field's number: numbers in ints, and bytes in blobs. Package etcdfield has those
// field numbers.
func readCampaign(message []byte) (campaignRequest, error) {
	var ints [etcdfield.CampaignRequestLease + 1]int64
	var blobs [etcdfield.CampaignRequestValue + 1][]byte
	err := mvccwire.Decode(message, ints[:], blobs[:])
	return campaignRequest{
		name: blobs[etcdfield.CampaignRequestName], lease: ints[etcdfield.CampaignRequestLease],
		value: blobs[etcdfield.CampaignRequestValue],
	}, err
}

// readProclaim decodes a ProclaimRequest, or a ResignRequest, which is the same without a value.
// Both contain a LeaderKey, which is returned as leader. It identifies the key by which the caller
// holds the leadership, with that key's create revision and lease.
func readProclaim(message []byte) (leader lockKey, value []byte, err error) {
	var ints [etcdfield.LeaderKeyLease + 1]int64
	var blobs [etcdfield.LeaderKeyKey + 1][]byte
	var outer [etcdfield.ProclaimRequestValue + 1][]byte
	if err := mvccwire.Decode(message, nil, outer[:]); err != nil || outer[etcdfield.ProclaimRequestLeader] == nil {
		return lockKey{}, nil, cmp.Or(err, errNoLeaderKey)
	}
	err = mvccwire.Decode(outer[etcdfield.ProclaimRequestLeader], ints[:], blobs[:])
	return lockKey{
		name: blobs[etcdfield.LeaderKeyName], key: blobs[etcdfield.LeaderKeyKey],
		createRevision: ints[etcdfield.LeaderKeyRev], lease: ints[etcdfield.LeaderKeyLease],
	}, outer[etcdfield.ProclaimRequestValue], err
}

// leaderKey encodes lock as a LeaderKey.
func (lock lockKey) leaderKey() []byte {
	b := mvccwire.AppendBytes(nil, etcdfield.LeaderKeyName, lock.name)
	b = mvccwire.AppendBytes(b, etcdfield.LeaderKeyKey, lock.key)
	b = mvccwire.AppendInt(b, etcdfield.LeaderKeyRev, lock.createRevision)
	return mvccwire.AppendInt(b, etcdfield.LeaderKeyLease, lock.lease)
}

// bareResponse encodes a response that has only a header.
func (c *call) bareResponse(revision int64) encoded {
	return encoded{c.appendHeader(nil, revision)}
}

// responseWith encodes a response that has one field after its header. A nil value is left out.
func (c *call) responseWith(revision int64, field int, value []byte) encoded {
	b := c.appendHeader(nil, revision)
	if value != nil {
		b = mvccwire.AppendBytes(b, field, value)
	}
	return encoded{b}
}
