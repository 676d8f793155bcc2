package engine

import (
	"testing"
	"testing/synctest"
)

func TestNotificationsForSlowCallbackAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		var told []droppedKeys
		n := &notifier{start: func(f func()) { go f() }, callback: func(keys []string, prefix string) {
			<-release
			told = append(told, droppedKeys{keys, prefix})
		}}
		n.notifyLater([]string{"first"}, "")
		synctest.Wait()
		for range maxUnnotifiedKeys + 1 {
			n.notifyLater([]string{"k"}, "")
		}
		n.notifyLater(nil, "last")
		close(release)
		synctest.Wait()
		if len(told) != 3 || told[0].keys[0] != "first" || told[1].keys != nil || told[1].prefix != "" || told[2].prefix != "last" {
			t.Errorf("%d calls, beginning with %v; want the first key, all keys, and the last prefix", len(told), told[:min(len(told), 3)])
		}
	})
}
