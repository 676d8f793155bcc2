package peercache_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/peercache/peercache"
)

func TestProtoRejectsCycle(t *testing.T) {
	generated := new(descriptorpb.DescriptorProto)
	descriptor := generated.ProtoReflect().Descriptor()
	for _, m := range []proto.Message{generated, dynamicpb.NewMessage(descriptor)} {
		if _, err := peercache.Proto.Marshal(m); err != nil {
			t.Errorf("%T without a cycle: %v", m, err)
		}
		nested := m.ProtoReflect().Mutable(descriptor.Fields().ByName("nested_type")).List()
		nested.Append(protoreflect.ValueOfMessage(m.ProtoReflect()))
		if _, err := peercache.Proto.Marshal(m); err == nil || !strings.Contains(err.Error(), "part of a cycle") {
			t.Errorf("%T: %v, want an error about the cycle", m, err)
		}
	}
	if _, err := peercache.Proto.Marshal((*descriptorpb.DescriptorProto)(nil)); err != nil && strings.Contains(err.Error(), "cycle") {
		t.Errorf("a nil message: %v", err)
	}
}
