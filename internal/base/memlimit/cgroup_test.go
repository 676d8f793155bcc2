package memlimit

import (
	"testing"
	"testing/fstest"
)

const (
	self        = "proc/self/cgroup"
	v1, v2      = "sys/fs/cgroup/memory/", "sys/fs/cgroup/"
	v1Unlimited = "9223372036854771712\n"
)

func TestCgroupLimit(t *testing.T) {
	type files = map[string]string
	for _, c := range []struct {
		name  string
		files files
		want  int64
	}{
		{"no /proc", files{v2 + "memory.max": "100\n"}, noLimit},
		{"nothing is mounted", files{self: "4:memory:/a\n0::/a\n"}, noLimit},
		{"v2 container", files{self: "0::/\n", v2 + "memory.max": "100\n"}, 100},
		{"v2 without a limit", files{self: "0::/\n", v2 + "memory.max": "max\n"}, noLimit},
		{"v2 malformed", files{self: "0::/\n", v2 + "memory.max": "-1\n"}, noLimit},
		{"v2 service", files{self: "0::/a.slice/b:c.service\n", v2 + "a.slice/memory.max": "200\n", v2 + "a.slice/b:c.service/memory.max": "100\n"}, 100},
		{"v2 slice", files{self: "0::/a/b/c\n", v2 + "a/memory.max": "100\n", v2 + "a/b/memory.max": "200\n", v2 + "a/b/c/memory.max": "max\n"}, 100},
		{"v2 sibling", files{self: "0::/a/b\n", v2 + "a/b/memory.max": "max\n", v2 + "a/c/memory.max": "100\n"}, noLimit},
		{"v2 outside the namespace", files{self: "0::/../b\n", v2 + "memory.max": "100\n"}, noLimit},
		{"v1 container", files{self: "5:cpu:/\n4:memory:/docker/id\n0::/\n", v1 + "memory.limit_in_bytes": "100\n"}, 100},
		{"v1 without a limit", files{self: "4:memory:/\n", v1 + "memory.limit_in_bytes": v1Unlimited}, noLimit},
		{"v1 slice", files{self: "4:cpu,memory:/a/b\n", v1 + "a/memory.limit_in_bytes": "100\n", v1 + "a/b/memory.limit_in_bytes": v1Unlimited}, 100},
		{"v1 service in a container", files{self: "4:memory:/docker/id/a\n", v1 + "memory.limit_in_bytes": "200\n", v1 + "a/memory.limit_in_bytes": "100\n"}, 100},
		{"v1 hidden ancestor", files{
			self: "4:memory:/task/id\n", v1 + "memory.limit_in_bytes": v1Unlimited,
			v1 + "memory.stat": "rss 5\nhierarchical_memory_limit 100\nhierarchical_memsw_limit 200\n",
		}, 100},
		{"v1 group of another controller", files{self: "5:cpu:/a\n4:memory:/\n", v1 + "a/memory.limit_in_bytes": "100\n"}, noLimit},
	} {
		root := fstest.MapFS{}
		for name, text := range c.files {
			root[name] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := cgroupLimit(root); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", c.name, got, c.want)
		}
	}
}

func FuzzCgroupLimit(f *testing.F) {
	f.Add([]byte("4:memory:/a\n0::/a\n"), []byte("100\n"))
	f.Add([]byte("0:://a/../\n:"), []byte("hierarchical_memory_limit 0"))
	f.Fuzz(func(t *testing.T, groups, limit []byte) {
		root := fstest.MapFS{self: {Data: groups}, v2 + "a/memory.max": {Data: limit}, v1 + "a/memory.stat": {Data: limit}}
		if got := cgroupLimit(root); got <= 0 {
			t.Errorf("the limit is %d", got)
		}
	})
}
