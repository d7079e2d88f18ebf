package catalog

// DiskLevel classifies a node's free disk space. Package datadir has the thresholds.
type DiskLevel uint8

// The levels. The values are part of the wire format.
const (
	DiskAmple  DiskLevel = 0
	DiskScarce DiskLevel = 1 // the node works normally, but is approaching DiskLow
	DiskLow    DiskLevel = 2 // the node votes, but avoids leadership and refuses new requests
)

const diskRemedy = "enlarge the disk, or delete files other than Palisade's"

// diskWarnings names the members that are low on disk space or close to it.
func (c *Catalog) diskWarnings(reports Reports) (warnings []Warning) {
	for _, m := range c.Members {
		switch reports[m.ID].Disk {
		case DiskScarce:
			warnings = append(warnings, Warning{
				Kind:     WarnLowDisk,
				Problem:  c.Label(m.ID) + " is running out of disk space: about 1 GiB or less is free",
				Effect:   "the member refuses new requests below 256 MiB",
				NextStep: diskRemedy,
			})
		case DiskLow:
			warnings = append(warnings, Warning{
				Kind:     WarnLowDisk,
				Problem:  c.Label(m.ID) + " is in low-disk mode",
				Effect:   "the member still votes, but refuses new requests until 320 MiB is free",
				NextStep: diskRemedy,
			})
		}
	}
	return warnings
}
