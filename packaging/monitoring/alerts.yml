# Alerts for Prometheus. docs/operate/monitoring.md says how to load them. They expect that the job is called `quorate`.
groups:
  - name: quorate-service
    rules:
      - alert: QuorateNoMajority
        expr: max by (job, group) (quorate_group_majority_reachable) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: No majority of group {{ $labels.group }} can be reached
          description: >-
            No node can reach a majority of the members, so reads and writes are not answered. Start the nodes that are down. If
            they run, look at the network between them. `quorate members list` shows whom a node reaches.

      - alert: QuorateWritesRefused
        expr: quorate_rsm_disks_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Writes are refused because disks are full
          description: >-
            A majority of the nodes has no room left on their disks. Make room there, or delete keys: DEL and UNLINK are
            still taken. Writes are taken again as soon as there is room.

      - alert: QuorateErrors
        expr: >-
          sum by (job, node, kind)
          (increase(quorate_gateway_errors_total{kind=~"INDETERMINATE|CLUSTERDOWN|TRYAGAIN|MISCONF|OOM"}[5m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Clients of {{ $labels.node }} get {{ $labels.kind }} errors
          description: >-
            INDETERMINATE: the answer came too late, and the write may have taken effect; look for slow disks and lost nodes.
            CLUSTERDOWN: no majority answers. TRYAGAIN: the node starts or stops, or has too much to do.
            MISCONF: disks are full. OOM: raise maxmemory, delete keys, or give the machine more memory.

      - alert: QuorateSlowWrites
        expr: >-
          histogram_quantile(0.99,
          sum by (job, node, le) (rate(quorate_gateway_command_duration_seconds_bucket{access="write"}[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Writes at {{ $labels.node }} take long
          description: >-
            One write in a hundred takes more than {{ $value | humanizeDuration }}. The board shows which stage takes the time. Long
            until proposed: more comes than the cluster can do. Long until chosen: slow disks or a slow network.

      - alert: QuorateFrequentElections
        expr: max by (job) (increase(quorate_rsm_leader_changes_total[15m])) > 5
        labels:
          severity: warning
        annotations:
          summary: The leader changes often
          description: >-
            Clients wait each time. Look for nodes that restart, for links that break, for slow disks, and for machines that
            have too little processor time or memory.

  - name: quorate-nodes
    rules:
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The node at {{ $labels.instance }} does not answer
          description: >-
            The others go on as long as they are a majority. Read its log, and start it again. If its disk is lost, start it
            with an empty directory: the others take it in again.

      - alert: QuorateNodeBehind
        expr: >-
          quorate_group_applied < on (job, group) group_left ()
          max by (job, group) (quorate_group_applied offset 2m)
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} is behind the others"
          description: >-
            It has not applied what another node had applied two minutes ago. A node that has just come back catches up by itself.
            Otherwise look at its disk, its processor and its links. `quorate members list` shows how far it is behind.

      - alert: QuorateLinkDown
        expr: >-
          quorate_cluster_link_up == 0
          and on (job, peer) label_replace(quorate_uptime_seconds, "peer", "$1", "node", "(.*)")
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} cannot reach {{ $labels.peer }}, which runs"
          description: >-
            Look at the network and the firewall between the two machines, at the addresses in node.toml, and at their
            certificates if nodes have to encrypt. The logs of both nodes say why a link is refused.

      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_available_bytes < 1e9 + 2 * sum without (group) (quorate_group_bytes)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.node }} is nearly full
          description: >-
            {{ $value | humanize1024 }}B are left, which is less than 1 GB and room for two snapshots of the data. Make room, or
            give the node a larger disk. Writes are refused once a majority of the disks is full.

      - alert: QuorateSlowSyncs
        expr: >-
          histogram_quantile(0.99,
          sum by (job, node, le) (rate(quorate_journal_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.node }} is slow
          description: >-
            One sync of the journal in a hundred takes more than {{ $value | humanizeDuration }}, and each write waits for two to six. Look
            for other programs that write to this disk, or use a quicker one.

      - alert: QuorateMemoryShort
        expr: quorate_process_memory_short == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The machine of {{ $labels.node }} has little memory left
          description: >-
            Its clients get OOM for writes that take more memory. Delete keys, set maxmemory, end other programs, or give the
            machine more memory.

      - alert: QuorateClientsRefused
        expr: increase(quorate_gateway_clients_refused_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} refuses clients"
          description: >-
            As many clients are connected as `clients_max` in node.toml and the limit of open files allow. Look for clients that
            do not close their connections, raise the limit, or use more nodes.

      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: The certificate of {{ $labels.node }} expires soon
          description: >-
            It is good for {{ $value | humanizeDuration }}. Run `quorate certs` where ca.key is, and replace the files of the
            node: it reads them within a minute.

      - alert: QuorateArchiveBehind
        expr: quorate_archive_on == 1 and time() - quorate_archive_newest_timestamp_seconds > 60
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The archive lacks the latest writes, as {{ $labels.node }} sees it
          description: >-
            `quorate archive status` shows its newest moment and what fails. The nodes keep the writes for a while; after that
            the archive gets a gap. The first copy of a large store may take this long.

      - alert: QuorateArchiveProblem
        expr: quorate_archive_problems > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A node has a problem with the archive, as {{ $labels.node }} sees it
          description: >-
            `quorate archive status` names the node and the error. Other nodes may be doing its work.

      - alert: QuorateArchiveGap
        expr: time() - quorate_archive_gap_end_timestamp_seconds < 3600
        labels:
          severity: warning
        annotations:
          summary: The archive has a new gap, as {{ $labels.node }} sees it
          description: >-
            The moments in it cannot be restored; `quorate archive status` shows them. The archive has lost a file, or no
            node had kept the entries that it lacked.

      - alert: QuorateActorRestarted
        expr: sum by (job, node, actor) (increase(quorate_actor_restarts_total[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: A part of {{ $labels.node }} has panicked and was started again
          description: >-
            {{ $labels.actor }} goes on from what is on the disk, and nothing is lost. This is a fault of Quorate: report what
            the log of the node says about it.
