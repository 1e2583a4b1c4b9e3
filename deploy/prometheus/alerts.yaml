# Alerts for Prometheus. docs/reference/metrics.md#alerts is their runbook. Adjust the thresholds to your service.
# Each node is a target: see docs/reference/metrics.md. With several clusters in one Prometheus, add a label to ZmqclusterPartition.
groups:
  - name: zmqcluster
    rules:
      - alert: ZmqclusterNodeUnreachable
        expr: zmqcluster_nodes{state=~"stalled|suspect"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} {{ $labels.state }} nodes"
          runbook_url: docs/reference/metrics.md#zmqclusternodeunreachable
      - alert: ZmqclusterPartition
        expr: count(zmqcluster_node_info) - 1 - min(zmqcluster_nodes{state="up"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "a node is not connected to {{ $value }} of the running nodes"
          runbook_url: docs/reference/metrics.md#zmqclusterpartition
      - alert: ZmqclusterNodeAlone
        expr: zmqcluster_alone_seconds > 120
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has never found a peer, and runs alone"
          runbook_url: docs/reference/metrics.md#zmqclusternodealone
      - alert: ZmqclusterLoopBlocked
        expr: zmqcluster_loop_blocked_seconds > 2
        labels: {severity: critical}
        annotations:
          summary: "the event loop of {{ $labels.instance }} has been blocked for {{ $value }} s"
          runbook_url: docs/reference/metrics.md#zmqclusterloopblocked
      - alert: ZmqclusterLoopLags
        expr: histogram_quantile(0.99, rate(zmqcluster_loop_lag_seconds_bucket[5m])) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the event loop of {{ $labels.instance }} has a p99 lag of {{ $value }} s"
          runbook_url: docs/reference/metrics.md#zmqclusterlooplags
      - alert: ZmqclusterCallsFail
        expr: |
          sum by (instance, method) (rate(zmqcluster_calls_total{outcome!~"ok|error|cancelled"}[5m]))
            / sum by (instance, method) (rate(zmqcluster_calls_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to {{ $labels.method }} get no reply"
          runbook_url: docs/reference/metrics.md#zmqclustercallsfail
      - alert: ZmqclusterMailboxGrows
        expr: zmqcluster_mailbox_longest_messages > 10000 and deriv(zmqcluster_mailbox_longest_messages[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages are queued for one process on {{ $labels.instance }}"
          runbook_url: docs/reference/metrics.md#zmqclustermailboxgrows
      - alert: ZmqclusterSendersHeld
        expr: zmqcluster_link_held_senders > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "back pressure from {{ $labels.peer }} pauses {{ $value }} processes on {{ $labels.instance }}"
          runbook_url: docs/reference/metrics.md#zmqclustersendersheld
      - alert: ZmqclusterOverloaded
        expr: increase(zmqcluster_overload_total{reason=~"call_refused|call_expired|send_refused|store_backlog|inbox_full|job_refused|callback_refused"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} sheds load: {{ $value | printf "%.0f" }} times {{ $labels.reason }} in 5 minutes'
          runbook_url: docs/reference/metrics.md#zmqclusteroverloaded
      - alert: ZmqclusterMessagesDropped
        expr: increase(zmqcluster_overload_total{reason!~"call_refused|call_expired|send_refused|store_backlog|inbox_full|job_refused|callback_refused|sender_paused|alarm_lost"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} dropped {{ $value | printf "%.0f" }} messages in 5 minutes: {{ $labels.reason }}'
          runbook_url: docs/reference/metrics.md#zmqclustermessagesdropped
      - alert: ZmqclusterSubscriptionHasGaps
        expr: sum without (size) (increase(zmqcluster_subscription_gaps_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "the subscription of {{ $labels.instance }} to {{ $labels.topic }} has had a gap"
          runbook_url: docs/reference/metrics.md#zmqclustersubscriptionhasgaps
      - alert: ZmqclusterFunctionHangs
        expr: zmqcluster_hung_functions > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the {{ $labels.function }} {{ $labels.name }} hangs on {{ $labels.instance }}"
          runbook_url: docs/reference/metrics.md#zmqclusterfunctionhangs
      - alert: ZmqclusterBackPressure
        expr: increase(zmqcluster_overload_total{reason="sender_paused"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "senders on {{ $labels.instance }} have been paused repeatedly for 5 minutes"
          runbook_url: docs/reference/metrics.md#zmqclusterbackpressure
      - alert: ZmqclusterAlarmLost
        expr: increase(zmqcluster_overload_total{reason="alarm_lost"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "an alarm on {{ $labels.instance }} is lost again and again, and may be what kills the nodes"
          runbook_url: docs/reference/metrics.md#zmqclusteralarmlost
      - alert: ZmqclusterChildrenRestart
        expr: increase(zmqcluster_child_restarts_total[10m]) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.supervisor }} on {{ $labels.instance }} restarted children {{ $value }} times in 10 minutes"
          runbook_url: docs/reference/metrics.md#zmqclusterchildrenrestart
      - alert: ZmqclusterServerCrashes
        expr: zmqcluster_server_recent_crashes >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.server }} on {{ $labels.instance }} has crashed {{ $value }} times in 5 minutes"
          runbook_url: docs/reference/metrics.md#zmqclusterservercrashes
      - alert: ZmqclusterServerDown
        expr: max by (job, scope) (max_over_time(zmqcluster_children_down[1m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} children of the cluster supervisor {{ $labels.scope }} are down"
          runbook_url: docs/reference/metrics.md#zmqclusterserverdown
      - alert: ZmqclusterJobsNeedRepair
        expr: max by (job, kind, status) (max_over_time(zmqcluster_jobs{status=~"failed|held"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.kind }} has {{ $value }} {{ $labels.status }} jobs"
          runbook_url: docs/reference/metrics.md#zmqclusterjobsneedrepair
      - alert: ZmqclusterMailParked
        expr: max by (job, kind) (max_over_time(zmqcluster_parked_letters[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.kind }} has {{ $value }} parked messages"
          runbook_url: docs/reference/metrics.md#zmqclustermailparked
      - alert: ZmqclusterMailHeld
        expr: max by (job, kind) (max_over_time(zmqcluster_stored_letters{status="held"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.kind }} has {{ $value }} job starts or messages that its release cannot handle"
          runbook_url: docs/reference/metrics.md#zmqclustermailheld
      - alert: ZmqclusterWorkOverdue
        expr: |
          max by (job, kind) (max_over_time(zmqcluster_stored_letters{status="overdue"}[2m]) or max_over_time(zmqcluster_overdue_work[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.kind }} has jobs, messages or alarms that are overdue"
          runbook_url: docs/reference/metrics.md#zmqclusterworkoverdue
      - alert: ZmqclusterQueueMessagesFailed
        expr: max by (scope, queue) (max_over_time(zmqcluster_queue_messages{status="failed"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "the stored queue {{ $labels.queue }} in {{ $labels.scope }} has {{ $value }} failed messages"
          runbook_url: docs/reference/metrics.md#zmqclusterqueuemessagesfailed
      - alert: ZmqclusterQueueWithoutMember
        expr: |
          max by (scope, queue) (max_over_time(zmqcluster_queue_messages{status!="failed"}[2m])) > 0
          unless on (scope, queue) zmqcluster_queue_members
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "no program consumes the stored queue {{ $labels.queue }} in {{ $labels.scope }}"
          runbook_url: docs/reference/metrics.md#zmqclusterqueuewithoutmember
      - alert: ZmqclusterQueueBacklog
        expr: |
          max by (scope, queue) (max_over_time(zmqcluster_queue_oldest_seconds[2m])) > 1800
          and on (scope, queue) max_over_time(zmqcluster_queue_messages{status="waiting"}[2m]) > 0
          and on (scope, queue) max_over_time(zmqcluster_queue_members[2m])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the stored queue {{ $labels.queue }} in {{ $labels.scope }} has members, but is {{ $value | humanizeDuration }} behind"
          runbook_url: docs/reference/metrics.md#zmqclusterqueuebacklog
      - alert: ZmqclusterQueueMessagesUnmatched
        expr: max by (job) (max_over_time(zmqcluster_queue_unmatched_messages[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "no stored queue has matched {{ $value }} enqueued messages"
          runbook_url: docs/reference/metrics.md#zmqclusterqueuemessagesunmatched
      - alert: ZmqclusterWorkUnknown
        expr: zmqcluster_work_count_late_seconds > 300
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been unable to count the work in its store for {{ $value | humanizeDuration }}"
          runbook_url: docs/reference/metrics.md#zmqclusterworkunknown
      - alert: ZmqclusterNoNode
        expr: absent(zmqcluster_node_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no node can be scraped, so the work in the store may wait unseen"
          runbook_url: docs/reference/metrics.md#zmqclusternonode
      - alert: ZmqclusterLimitBacklog
        expr: max by (job, limit) (max_over_time(zmqcluster_limit_oldest_wait_seconds[5m])) > 900
        labels: {severity: warning}
        annotations:
          summary: "a job has waited {{ $value | humanizeDuration }} for the limit {{ $labels.limit }}"
          runbook_url: docs/reference/metrics.md#zmqclusterlimitbacklog
      - alert: ZmqclusterRegistryBehind
        expr: zmqcluster_registry_missing_changes > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.registry }} on {{ $labels.instance }} is {{ $value }} changes behind"
          runbook_url: docs/reference/metrics.md#zmqclusterregistrybehind
      - alert: ZmqclusterPeersRejected
        expr: increase(zmqcluster_rejected_total{reason!="gossip_foreign"}[10m]) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects input from peers: {{ $labels.reason }}"
          runbook_url: docs/reference/metrics.md#zmqclusterpeersrejected
