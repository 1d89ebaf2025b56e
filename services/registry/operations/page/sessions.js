/** Lists and destroys Consul's sessions. */

import { displayText } from "../../bytes.js";
import { Detail } from "../../detail.js";
import { seconds } from "../../dom.js";
import { changeButton, confirmChange, filterBar } from "../../forms.js";
import { DataList, workspace } from "../../list.js";
import { tabs } from "./tabs.js";

export const parent = "keys";

function checkNames(session) {
  const serviceChecks = (session.ServiceChecks ?? []).map(check => check.ID);
  return [...session.NodeChecks ?? [], ...serviceChecks].join(", ");
}

export default function show(page) {
  const list = new DataList(page, {
    label: "Sessions",
    empty: "There are no sessions. `consul lock` creates one while its command runs.",
    load: (part, signal) => page.call("sessions", { ...part, contains: page.parameter("contains") }, signal),
    columns: [["Session", row => row.ID], ["Name", row => displayText(row.Name)], ["TTL", row => row.TTL]],
    id: row => row.ID,
    selection: "session",
    onSelect: () => detail.refresh(),
  });

  const detail = new Detail(page, "session", async (id, signal) => {
    const session = await page.call("session", { id }, signal);
    const effect = session.Behavior === "delete" ? "The keys that it has locked are deleted." : "Its locks are released.";
    return {
      title: id,
      facts: {
        Name: displayText(session.Name) || "none",
        Node: displayText(session.Node),
        Checks: displayText(checkNames(session)) || "none",
        TTL: session.TTL || "none",
        "Lock delay": seconds(session.LockDelay / 1e9),
        Behavior: session.Behavior,
      },
      actions: [
        changeButton("Destroy", async () => {
          if (!await confirmChange("Destroy", `Destroy the session ${id}?`, () => page.call("destroy", { id }), effect)) return;
          list.select("");
          list.refresh();
        }),
      ],
    };
  });

  const filters = filterBar(page, [{ name: "contains", label: "Name contains" }], () => { list.restart(); detail.refresh(); });
  page.element.append(tabs(page), filters, workspace(list, detail));
  list.restart();
  detail.refresh();
}
