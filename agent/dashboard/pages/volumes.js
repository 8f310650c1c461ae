//! The page of the volumes on all nodes, with their backups and standbys.

import { html } from "./vendor/preact-htm.js";
import { request } from "./stream.js";
import { Age, ServiceName, nodeLink, useLive, useRefreshable } from "./parts.js";
import { age, bytes, compare } from "./core/words.js";

/** The page does not poll, because each request makes all nodes measure their volumes. */
export function Volumes() {
  useLive("swarm");
  const { value, error, refresh } = useRefreshable(() => request("/skep/volumes"), []);
  const volumes = [...(value?.volumes || [])].sort(usedFirst);
  return html`<div class="title"><h1>Volumes</h1><p>Where the data is, and which copies it has.</p></div>
    <div class="filters">${refresh}</div>
    ${error && html`<p class="bad" role="alert">${error}</p>`}
    ${value?.unreachable.length > 0 && html`<p class="bad">The list is incomplete: no response from ${value.unreachable.join(", ")}.</p>`}
    ${value && volumes.length === 0 && html`<p class="quiet">No volumes were found.</p>`}
    ${
      volumes.length > 0 &&
      html`<table class="volumes"><caption class="unseen">Volumes</caption>
      <thead><tr><th>Volume</th><th>Used by</th><th>Last backup</th><th>Standby</th></tr></thead>
      <tbody>${volumes.map((volume) => html`<${Row} key=${`${volume.node}/${volume.name}`} volume=${volume} />`)}</tbody>
    </table>`
    }`;
}

const usedFirst = (a, b) => !a.services.length - !b.services.length || compare(a.name, b.name) || compare(a.node, b.node);

function Row({ volume }) {
  const notes = [
    volume.bytes !== null && bytes(volume.bytes),
    volume.moving_to && `moving to ${volume.moving_to}`,
    volume.is_retained && "retained data",
  ].filter(Boolean);
  return html`<tr>
    <th scope="row">${volume.name}<small>on <a href=${nodeLink(volume.node)}>${volume.node}</a>${notes.map((note) => `, ${note}`)}</small></th>
    <td data-word="Used by"><div class="objects">${volume.services.map((name) => html`<${ServiceName} name=${name} />`)}</div></td>
    <td data-word="Last backup"><${Backup} volume=${volume} /></td>
    <td data-word="Standby"><${Standby} replication=${volume.replication || {}} /></td>
  </tr>`;
}

const ago = (seconds) => html`<${Age} since=${seconds * 1000} /> ago`;

const Backup = ({ volume }) => html`${volume.backup_at ? ago(volume.backup_at) : "none"}
  ${volume.backup_error && html`<small class="bad">The last backup failed: ${volume.backup_error}</small>`}
  ${volume.no_backup_reason && html`<small>Not scheduled: ${volume.no_backup_reason}</small>`}`;

function Standby({ replication: { node, at, interval, actual_interval: actual, problem } }) {
  if (!node) return html`none${problem && html`<small>${problem}</small>`}`;
  return html`${at ? ago(at) : "no copy yet"}
    <small>on <a href=${nodeLink(node)}>${node}</a>, every ${age(Math.max(interval, actual) * 1000)}</small>
    ${problem && html`<small class="bad">${problem}</small>`}`;
}
