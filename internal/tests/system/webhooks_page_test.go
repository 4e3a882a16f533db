package system

import (
	"slices"
	"strings"
	"testing"
)

func TestTheManualStoresAWebhookOnce(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 1)
	node := c.nodes[0].HTTP
	printed := paste(t, pastedFrom(t, "../../../docs/webhooks.md"), nil, strings.NewReplacer("127.0.0.1:8001", node, "127.0.0.1:8002", node))
	if got := statuses(strings.Join(printed, "")); !slices.Equal(got, []string{"201", "201+"}) || !strings.Contains(printed[0], "Idempotency-TTL: 345600\r\n") {
		t.Errorf("want a create whose key lives for four days, and a replay:\n%s", printed)
	}
	if stored := c.must("resource", "list"); strings.Count(stored, "\n") != 1 || !strings.Contains(stored, `"pending_webhooks":2`) {
		t.Errorf("want only the first delivery:\n%s", stored)
	}
}
