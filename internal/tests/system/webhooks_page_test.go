package system

import (
	"slices"
	"strings"
	"testing"
)

func storesAWebhook(b pasted) bool { return strings.Contains(b.commands, "stripe:evt_1") }

func TestTheManualStoresAWebhookOnce(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 1)
	node := c.nodes[0].HTTP
	blocks := slices.DeleteFunc(pastedFrom(t, "../../../docs/resources.md"), func(b pasted) bool { return !storesAWebhook(b) })
	printed := paste(t, blocks, nil, strings.NewReplacer("127.0.0.1:8001", node, "127.0.0.1:8002", node))
	if got := statuses(strings.Join(printed, "")); !slices.Equal(got, []string{"201", "201+"}) || !strings.Contains(printed[0], "Idempotency-TTL: 345600\r\n") {
		t.Errorf("want a create whose key lives for four days, and a replay:\n%s", printed)
	}
	if stored := c.must("resource", "list"); strings.Count(stored, "\n") != 1 || !strings.Contains(stored, `"pending_webhooks":2`) {
		t.Errorf("want only the first delivery:\n%s", stored)
	}
}
