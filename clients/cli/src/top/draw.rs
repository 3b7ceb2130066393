//! Draws a view, as large as the terminal is.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use unicode_width::UnicodeWidthStr;

use super::log::Entry;
use super::screen::{About, Page, Screen};
use super::table::{Table, cut};
use super::tables::{self, Subject};
use super::view::{Name, View};
use crate::words::text;

const TITLE: Style = Style::new().add_modifier(Modifier::REVERSED);
const CHOSEN: Style = Style::new().add_modifier(Modifier::BOLD).add_modifier(Modifier::UNDERLINED);
const QUIET: Style = Style::new().add_modifier(Modifier::DIM);
const WARNING: Style = Style::new().fg(Color::Red);

/// From this width on, queues and holders stand side by side.
const WIDE: u16 = 160;

pub(crate) fn draw(frame: &mut Frame, view: &View, screen: &Screen) {
    let [body, foot] = Layout::vertical([Constraint::Min(0), Constraint::Length(1)]).areas(frame.area());
    let page = screen.page();
    match &page.about {
        About::Servers => servers(frame, body, view, page),
        About::Lock(name) => lock(frame, body, view, page, name),
        About::Entry(node, entry) => details(frame, body, newest(view, *node, entry)),
    }
    footer(frame, foot, screen);
}

fn servers(frame: &mut Frame, area: Rect, view: &View, page: &Page) {
    if view.nodes.is_empty() {
        return put(frame, area, 0, "The servers are asked", QUIET);
    }
    let nodes = tables::nodes(view);
    // In a large cluster the locks matter more than the list of its servers.
    let most = (area.height / 4).max(2);
    let height = u16::try_from(nodes.notes.len() + nodes.rows.len() + 1).unwrap_or(most).min(most);
    let heights = [Constraint::Length(height), Constraint::Length(3), Constraint::Min(0)];
    let [top, times, rest] = Layout::vertical(heights).areas(area);
    table(frame, top, &nodes, None, false);
    table(frame, times, &tables::times(view), None, false);
    let third = Constraint::Fill(1);
    let areas: [Rect; 3] = if area.width < WIDE {
        Layout::vertical([third; 3]).areas(rest)
    } else {
        let [above, log] = Layout::vertical([third; 2]).areas(rest);
        let [left, right] = Layout::horizontal([third; 2]).spacing(2).areas(above);
        [left, right, log]
    };
    for (index, (content, area)) in page.tables(view).iter().zip(areas).enumerate() {
        table(frame, area, content, page.row(index, content), index == page.focus);
    }
}

fn lock(frame: &mut Frame, area: Rect, view: &View, page: &Page, name: &Name) {
    let title = match name.db {
        0 => text(&name.key),
        db => format!("{} in database {db}", text(&name.key)),
    };
    let [head, holders, waiters] =
        Layout::vertical([Constraint::Length(2), Constraint::Fill(1), Constraint::Fill(2)]).areas(area);
    let tables = page.tables(view);
    let state = match view.open.iter().find(|lock| lock.name == *name) {
        Some(lock) => tables::state(lock),
        None => "The servers are asked".to_owned(),
    };
    put(frame, head, 0, &format!("Lock {title}"), Style::new().add_modifier(Modifier::BOLD));
    put(frame, head, 1, &state, Style::new());
    for (index, (content, area)) in tables.iter().zip([holders, waiters]).enumerate() {
        table(frame, area, content, page.row(index, content), index == page.focus);
    }
}

/// The entry as it is now: it may have happened again.
fn newest<'a>(view: &'a View, node: usize, entry: &'a Entry) -> &'a Entry {
    let seen = view.nodes.get(node).and_then(|node| node.seen.as_ref().ok());
    let log = seen.into_iter().flat_map(|seen| seen.log.iter().flatten());
    log.into_iter().find(|other| other.id() == entry.id()).unwrap_or(entry)
}

fn details(frame: &mut Frame, area: Rect, entry: &Entry) {
    put(frame, area, 0, &entry.sentence(), Style::new().add_modifier(Modifier::BOLD));
    for (row, (name, value)) in (2..).zip(entry.details()) {
        put(frame, area, row, &format!("{name:>10}  {value}"), Style::new());
    }
}

fn footer(frame: &mut Frame, area: Rect, screen: &Screen) {
    let (line, style) = match (&screen.question, &screen.message, &screen.page().about) {
        (Some(grant), ..) => {
            let question =
                |key: &str, owner: &str| format!("Take {key} away from {owner}? y: yes, any other key: no");
            // The names are in the tables above, too. Here is what fits.
            let room = usize::from(area.width).saturating_sub(question("", "").len());
            let key = cut(&text(&grant.name.key), room / 2);
            let owner = cut(&text(&grant.owner), room.saturating_sub(key.width()));
            (question(&key, &owner), WARNING.add_modifier(Modifier::BOLD))
        }
        (_, Some(message), _) => (message.clone(), Style::new().add_modifier(Modifier::BOLD)),
        (.., About::Servers) => ("q quit  Tab next table  ↑↓ choose  Enter open  s sort".to_owned(), QUIET),
        (.., About::Lock(_)) => {
            ("q quit  Esc back  Tab next table  ↑↓ choose  b take away".to_owned(), QUIET)
        }
        (.., About::Entry(..)) => ("q quit  Esc back  Enter open the lock".to_owned(), QUIET),
    };
    put(frame, area, 0, &line, style);
}

/// Draws the titles, the notes, and as many rows as there is room for, the chosen one among them.
fn table(frame: &mut Frame, area: Rect, table: &Table<Subject>, chosen: Option<usize>, has_focus: bool) {
    let (titles, lines) = table.lines(area.width.into());
    let titles = format!("{titles:<width$}", width = usize::from(area.width));
    put(frame, area, 0, &titles, if has_focus { TITLE.add_modifier(Modifier::BOLD) } else { TITLE });
    let mut row = 1;
    for note in &table.notes {
        put(frame, area, row, &cut(note, area.width.into()), WARNING);
        row += 1;
    }
    if table.rows.is_empty() && table.notes.is_empty() {
        put(frame, area, row, table.empty, QUIET);
    }
    let room = usize::from(area.height.saturating_sub(row));
    let first = chosen.map_or(0, |chosen| (chosen + 1).saturating_sub(room));
    for (index, line) in lines.iter().enumerate().skip(first).take(room) {
        let style = match &table.rows[index] {
            _ if has_focus && chosen == Some(index) => CHOSEN,
            row if row.cells.len() < table.columns.len() => WARNING,
            _ => Style::new(),
        };
        put(frame, area, row, line, style);
        row += 1;
    }
}

/// Writes one line of an area, if it has so many.
fn put(frame: &mut Frame, area: Rect, row: u16, text: &str, style: Style) {
    if row < area.height {
        let area = Rect { y: area.y + row, height: 1, ..area };
        frame.render_widget(Line::styled(text, style), area);
    }
}
