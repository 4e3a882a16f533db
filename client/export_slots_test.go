package client

import (
	"context"

	"github.com/onced/onced/internal/dnscache"
)

// SetSlots replaces slotsPerLane and spareSlots. Call it while no call is in flight.
func (c *Client) SetSlots(perLane, spare int) { c.slots = newSlots(perLane, spare) }

// SetLookup replaces the name server. Call it before the first call.
func (c *Client) SetLookup(lookup func(context.Context, string) ([]string, error)) {
	for _, n := range c.nodes {
		n.addresses = &dnscache.Cache{Unproven: n.addresses.Unproven, Patient: n.addresses.Patient, Lookup: lookup}
	}
}
