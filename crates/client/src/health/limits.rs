//! Findings about limits, from their [descriptions](quorate_proto::limit). Each limit gives at most one finding, which
//! names the member or the keyspaces that are closest to it.

use quorate_proto::limit::{Kind, Limit, NOTE_PERCENT, WARNING_PERCENT, fullest};
use quorate_proto::quorate_v1::{KeyspaceStatus, LimitUsage, MemberReportResponse};

use super::evaluate::Evaluator;
use super::keyspaces::{keyspaces_have, names_of};
use super::{Cause, Finding, MemberObservation, Severity};

/// The amount and the largest holder in parentheses, after a space. Empty if neither is known.
pub(super) fn details(usage: &LimitUsage) -> String {
    let known: Vec<_> = usage.describe_amount().into_iter().chain(usage.describe_holder()).collect();
    if known.is_empty() { String::new() } else { format!(" ({})", known.join(", and ")) }
}

/// Rounded to a tenth, so that the value shown is the value compared.
fn percent(used: u64, total: u64) -> Option<f64> {
    (total > 0).then(|| (used as f64 / total as f64 * 1000.0).round() / 10.0)
}

impl Evaluator<'_> {
    pub(super) fn limits(&mut self) {
        let members = &self.observation.members;
        for member in members {
            let Some(report) = member.received() else { continue };
            self.disks(member, report);
            if report.is_overloaded {
                let problem = "was overloaded and rejected writes within the last minute".to_owned();
                let remedy = Limit::Backlog.description().remedy;
                self.flag(Severity::Warning, Cause::Overload, member.label(), problem, remedy);
            }
            if report.is_short_of_memory {
                let remedy = "Compact, delete keys that are no longer needed, or give the member more memory";
                self.flag(Severity::Warning, Cause::ShortOfMemory, member.label(), "is short of memory".into(), remedy);
            }
        }
        self.quota();
        let usages = members.iter().flat_map(|member| member.limits().iter().map(move |usage| (member, usage)));
        for (limit, (member, usage)) in fullest(usages, |(_, usage)| *usage) {
            let is_explained = match limit {
                Limit::StateMemory => self.has_found(Cause::MemoryFull),
                Limit::Memory => self.has_found(Cause::ShortOfMemory),
                Limit::Backlog => self.has_found(Cause::Overload),
                _ => false,
            };
            if !is_explained {
                self.limit(limit, usage, &format!("member {} has", member.label()), Some(member.label()), &[]);
            }
        }
    }

    /// The members' own reports cover the default keyspace, and an alarm has its own finding.
    pub(super) fn keyspace_limits(&mut self, keyspaces: &[KeyspaceStatus]) {
        let named = keyspaces.iter().filter(|keyspace| keyspace.name != "default" && keyspace.alarms.is_empty());
        for (limit, usage) in fullest(named.clone().flat_map(|keyspace| &keyspace.limits), |usage| *usage) {
            let level = |usage: &LimitUsage| (usage.is_reached, usage.is_reached || usage.percent() >= WARNING_PERCENT);
            let is_alike = |other: &LimitUsage| other.limit == usage.limit && level(other) == level(usage);
            let affected: Vec<_> = named.clone().filter(|keyspace| keyspace.limits.iter().any(is_alike)).collect();
            let Some(subject) = keyspaces_have(&affected) else { continue };
            self.limit(limit, usage, &subject, None, &affected);
        }
    }

    fn limit(
        &mut self,
        limit: Limit,
        usage: &LimitUsage,
        subject_has: &str,
        member: Option<String>,
        keyspaces: &[&KeyspaceStatus],
    ) {
        let description = limit.description();
        if !usage.needs_attention() || description.kind == Kind::Space {
            return;
        }
        let stops_work = description.kind == Kind::Capacity && (usage.is_reached || usage.percent() >= WARNING_PERCENT);
        // A rolling upgrade waits for OK, and must not stop halfway at what the earlier version did not report.
        let mut reports = self.observation.members.iter().filter_map(MemberObservation::received);
        let is_upgrading = reports.any(|report| report.limits.is_empty());
        let severity = if stops_work && !is_upgrading { Severity::Warning } else { Severity::Ok };
        let name = format!("the limit on {}{}", description.resource, details(usage));
        let is_full = usage.max > 0 && usage.used >= usage.max || limit.raises_alarm();
        let problem = if !usage.is_reached {
            format!("used {}% of {name}, at which {}", usage.percent(), description.impact)
        } else if is_full {
            format!("reached {name}")
        } else if limit == Limit::Rate {
            format!("delayed or rejected calls within the last minute at {name}")
        } else {
            format!("rejected calls within the last minute at {name}")
        };
        let has_recovered = description.kind == Kind::Capacity && !is_full && usage.percent() < NOTE_PERCENT;
        let cause = if usage.is_reached { Cause::LimitReached } else { Cause::LimitNear };
        let finding = self.add(severity, cause, format!("{subject_has} {problem}"), usage.remedy());
        if usage.is_reached && !has_recovered {
            finding.impact = description.impact;
        }
        finding.member = member;
        finding.keyspaces = names_of(keyspaces);
    }

    fn disks(&mut self, member: &MemberObservation, report: &MemberReportResponse) {
        let has_alarm = report.limits.iter().any(|usage| usage.is_reached && usage.limit() == Some(Limit::Disk));
        let mut previous = None;
        for disk in &report.disks {
            let Some(used) = percent(disk.used_bytes, disk.used_bytes.saturating_add(disk.free_bytes)) else {
                continue;
            };
            self.measurements.disk_percent = Some(used.max(self.measurements.disk_percent.unwrap_or(0.0)));
            // The data and the log usually share one file system.
            let is_same = previous.replace(used.to_bits()) == Some(used.to_bits());
            if is_same || has_alarm && self.has_found(Cause::DiskFull) {
                continue;
            }
            let severity = self.thresholds.disk_percent.severity(|limit| used > *limit);
            let problem = format!("has used {used}% of its {} disk", disk.directory);
            self.flag(severity, Cause::DiskFilling, member.label(), problem, Limit::Disk.description().remedy);
        }
    }

    /// The members store the same data, so only the fullest is named.
    fn quota(&mut self) {
        let members = self.observation.members.iter();
        let usages = members.filter_map(|member| {
            let report = member.received()?;
            Some((member, percent(report.quota_used_bytes, report.quota_bytes)?))
        });
        let Some((member, used)) = usages.rev().max_by(|(_, a), (_, b)| a.total_cmp(b)) else { return };
        let severity = self.measure_quota(used);
        let usage = member.limits().iter().find(|usage| usage.limit() == Some(Limit::Quota));
        // Without a quota, the report has the size that the disk allows.
        let is_disk = usage.is_none() && !member.limits().is_empty();
        let causes: &[_] = if is_disk { &[Cause::DiskFull, Cause::DiskFilling] } else { &[Cause::QuotaFull] };
        let is_explained = |finding: &Finding| {
            causes.contains(&finding.cause) && finding.keyspaces.is_empty() && finding.severity >= severity
        };
        if self.findings.iter().any(is_explained) {
            return;
        }
        let limit = if is_disk { Limit::Disk } else { Limit::Quota };
        let problem = format!("has used {used}% of its quota{}", usage.map(details).unwrap_or_default());
        let remedy = usage.map_or(limit.description().remedy, LimitUsage::remedy);
        self.flag(severity, Cause::QuotaFilling, member.label(), problem, remedy);
    }

    /// Records the usage of a quota, and returns its severity.
    pub(super) fn measure_quota(&mut self, percent: f64) -> Severity {
        self.measurements.quota_percent = Some(percent.max(self.measurements.quota_percent.unwrap_or(0.0)));
        self.thresholds.disk_percent.severity(|limit| percent > *limit)
    }
}
