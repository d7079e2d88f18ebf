package bridge

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestResignTimeout(t *testing.T) {
	const configured = time.Second
	assert.Equal(t, configured, ResignTimeout(configured, configured), "without starvation")

	const starved = 5 * configured
	assert.Greater(t, ResignTimeout(configured, starved), 2*starved, "a transfer takes two election timeouts")

	longest := CloseSessionElections*configured + ResignTimeout(configured, time.Hour)
	assert.Equal(t, 10*time.Second, StopTimeout(configured)-longest, "time left for the storage")
}
