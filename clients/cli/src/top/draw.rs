//! Draws the visible page, so that it fills the terminal.

use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length, Min};
use ratatui::layout::{Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use unicode_width::UnicodeWidthStr;

use super::grant::Grant;
use super::log::Entry;
use super::screen::{Page, PageKind, Screen};
use super::subject::Subject;
use super::table::{Table, shorten};
use super::tables::{durations, open_lock, servers};
use super::view::{LockId, View};
use crate::format::{escaped, label};

const PLAIN: Style = Style::new();
const BOLD: Style = PLAIN.add_modifier(Modifier::BOLD);
const DIM: Style = PLAIN.add_modifier(Modifier::DIM);
const HEADER: Style = PLAIN.add_modifier(Modifier::REVERSED);
const FOCUSED_HEADER: Style = BOLD.add_modifier(Modifier::REVERSED);
const SELECTED: Style = BOLD.add_modifier(Modifier::UNDERLINED);
const WARNING: Style = PLAIN.fg(Color::Red);
const QUESTION: Style = BOLD.fg(Color::Red);

/// In a terminal that is at least this wide, the queues and the holds are next to each other.
const TWO_COLUMN_WIDTH: u16 = 160;

/// Shown until the first replies arrive.
const LOADING: &str = "The servers are asked";

/// A table's cursor. It is highlighted only while the table has the focus.
#[derive(Clone, Copy, Default)]
struct Selection {
    row: Option<usize>,
    has_focus: bool,
}

pub(crate) fn draw(frame: &mut Frame, view: &View, screen: &Screen) {
    let [body, footer] = Layout::vertical([Min(0), Length(1)]).areas(frame.area());
    let page = screen.page();

    match &page.kind {
        PageKind::Servers => draw_main_page(frame, body, view, page),
        PageKind::Lock(id) => draw_lock_page(frame, body, view, page, id),
        PageKind::Entry { node, entry } => {
            let entry = current_version(view, *node, entry).unwrap_or(entry);
            draw_entry_page(frame, body, entry);
        }
    }

    draw_footer(frame, footer, screen);
}

fn draw_main_page(frame: &mut Frame, area: Rect, view: &View, page: &Page) {
    if view.nodes.is_empty() {
        draw_line(frame, area, 0, LOADING, DIM);
        return;
    }

    let servers = servers::table(view);

    // In a large cluster, the locks matter more than a complete list of the servers.
    let max_height = (area.height / 4).max(2);
    let full_height = 1 + servers.notes.len() + servers.rows.len();
    let height = u16::try_from(full_height).unwrap_or(u16::MAX).min(max_height);

    let [servers_area, durations_area, rest] =
        Layout::vertical([Length(height), Length(3), Min(0)]).areas(area);

    draw_table(frame, servers_area, &servers, Selection::default());
    draw_table(frame, durations_area, &durations::table(view), Selection::default());
    draw_selectable_tables(frame, &main_table_areas(rest), view, page);
}

/// The areas for the queues, the holds and the log.
fn main_table_areas(area: Rect) -> [Rect; 3] {
    if area.width < TWO_COLUMN_WIDTH {
        return Layout::vertical([Fill(1); 3]).areas(area);
    }

    let [upper_half, log] = Layout::vertical([Fill(1); 2]).areas(area);
    let [queues, holds] = Layout::horizontal([Fill(1); 2]).spacing(2).areas(upper_half);
    [queues, holds, log]
}

fn draw_lock_page(frame: &mut Frame, area: Rect, view: &View, page: &Page, id: &LockId) {
    let title = match id.db {
        0 => format!("Lock {}", escaped(&id.key)),
        db => format!("Lock {} in database {db}", escaped(&id.key)),
    };
    let summary = view.details_of(id).map_or(LOADING.to_owned(), open_lock::summary);

    let [heading, holders, waiters] = Layout::vertical([Length(2), Fill(1), Fill(2)]).areas(area);

    draw_line(frame, heading, 0, &title, BOLD);
    draw_line(frame, heading, 1, &summary, PLAIN);
    draw_selectable_tables(frame, &[holders, waiters], view, page);
}

/// Finds a log entry in the latest poll, since its age and count change while its page is open.
fn current_version<'a>(view: &'a View, node: usize, entry: &Entry) -> Option<&'a Entry> {
    let snapshot = view.nodes.get(node)?.snapshot.as_ref().ok()?;

    snapshot.log.iter().flatten().find(|current| current.id() == entry.id())
}

fn draw_entry_page(frame: &mut Frame, area: Rect, entry: &Entry) {
    draw_line(frame, area, 0, &entry.summary(), BOLD);

    for (y, (name, value)) in (2..).zip(entry.details()) {
        draw_line(frame, area, y, &format!("{name:>10}  {value}"), PLAIN);
    }
}

fn draw_footer(frame: &mut Frame, area: Rect, screen: &Screen) {
    if let Some(grant) = &screen.grant_to_confirm {
        draw_line(frame, area, 0, &revoke_question(grant, area.width.into()), QUESTION);
    } else if let Some(message) = &screen.message {
        draw_line(frame, area, 0, message, BOLD);
    } else {
        draw_line(frame, area, 0, key_help(&screen.page().kind), DIM);
    }
}

/// The key and the owner are shortened to fit, since the page above shows them, too.
fn revoke_question(grant: &Grant, width: usize) -> String {
    let question =
        |key: &str, owner: &str| format!("Take {key} away from {owner}? y: yes, any other key: no");

    let available = width.saturating_sub(question("", "").len());
    let key = shorten(&escaped(&grant.lock.key), available / 2);
    let owner = shorten(&escaped(&grant.owner), available.saturating_sub(key.width()));

    question(&key, &owner)
}

fn key_help(page: &PageKind) -> &'static str {
    match page {
        PageKind::Servers => "q quit  Tab next table  ↑↓ choose  Enter open  s sort",
        PageKind::Lock(_) => "q quit  Esc back  Tab next table  ↑↓ choose  b take away",
        PageKind::Entry { .. } => "q quit  Esc back  Enter open the lock",
    }
}

fn draw_selectable_tables(frame: &mut Frame, areas: &[Rect], view: &View, page: &Page) {
    for (index, (table, area)) in page.tables(view).iter().zip(areas).enumerate() {
        let selection = Selection { row: page.selected_row(index, table), has_focus: index == page.focus };
        draw_table(frame, *area, table, selection);
    }
}

/// Draws the header, the notes, and as many rows as fit.
fn draw_table(frame: &mut Frame, area: Rect, table: &Table<Subject>, selection: Selection) {
    let width = usize::from(area.width);
    let (header, lines) = table.lines(width);

    let header_style = if selection.has_focus { FOCUSED_HEADER } else { HEADER };
    draw_line(frame, area, 0, &format!("{header:<width$}"), header_style);

    let mut y = 1;
    for note in &table.notes {
        draw_line(frame, area, y, &shorten(note, width), WARNING);
        y += 1;
    }

    if table.rows.is_empty() && table.notes.is_empty() {
        draw_line(frame, area, y, table.placeholder, DIM);
    }

    // Scroll just far enough to show the selected row.
    let visible_rows = usize::from(area.height.saturating_sub(y));
    let first_row = selection.row.map_or(0, |row| (row + 1).saturating_sub(visible_rows));

    for (row, line) in lines.iter().enumerate().skip(first_row).take(visible_rows) {
        draw_line(frame, area, y, line, row_style(table, row, selection));
        y += 1;
    }
}

fn row_style(table: &Table<Subject>, row: usize, selection: Selection) -> Style {
    if selection.has_focus && selection.row == Some(row) {
        SELECTED
    } else if table.ends_with_message(&table.rows[row].cells) {
        WARNING
    } else {
        PLAIN
    }
}

/// Draws a text `y` lines below the top of the area, unless that is outside of it.
fn draw_line(frame: &mut Frame, area: Rect, y: u16, text: &str, style: Style) {
    if y < area.height {
        let line_area = Rect { y: area.y + y, height: 1, ..area };
        frame.render_widget(Line::styled(label(text), style), line_area);
    }
}
